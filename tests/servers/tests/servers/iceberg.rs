//! Catalogs that share a JVM.

use std::net::TcpStream;

use ratified_servers::{IcebergCatalog, process::wait_for, proxy::Request};

fn create_namespace(catalog: &IcebergCatalog) -> u16 {
    Request::new("POST", "/v1/namespaces", r#"{"namespace": ["shop"]}"#).send(catalog.address()).unwrap().status
}

#[test]
fn each_catalog_has_its_own_tables_and_stops_alone() {
    let first = IcebergCatalog::apache();
    let second = IcebergCatalog::apache();
    assert_eq!(create_namespace(&first), 200);
    assert_eq!(create_namespace(&second), 200);
    let address = first.address();
    drop(first);
    wait_for("the first catalog to stop", || TcpStream::connect(address).err());
    assert_eq!(create_namespace(&second), 409);
}
