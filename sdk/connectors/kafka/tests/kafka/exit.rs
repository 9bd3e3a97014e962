//! A process may exit while Kafka clients still run. The test runs itself as that process.
#![allow(unsafe_code, reason = "the standard library has no exit handlers")]

use std::{env, ffi::c_int, process::Command, thread};

use rdkafka::{ClientConfig, producer::BaseProducer};

const CHILD: &str = "KAFKA_EXIT_CHILD";

unsafe extern "C" {
    safe fn atexit(handler: extern "C" fn()) -> c_int;
}

/// The client has no brokers, so it connects nowhere.
fn open_and_close_a_client() {
    drop(ClientConfig::new().set("security.protocol", "ssl").create::<BaseProducer>().unwrap());
}

/// Stands for a client's thread that gets the CPU during the exit. Handlers run in reverse order, so this follows
/// OpenSSL's.
extern "C" fn use_a_client_late() {
    thread::spawn(open_and_close_a_client).join().unwrap();
    println!("a client worked during the exit");
}

#[test]
fn clients_work_during_the_exit_although_the_program_created_its_own_first() {
    if env::var_os(CHILD).is_some() {
        assert_eq!(atexit(use_a_client_late), 0);
        return open_and_close_a_client();
    }
    let mut command = Command::new(env::current_exe().unwrap());
    command.args([thread::current().name().unwrap(), "--exact", "--nocapture"]);
    let output = command.env(CHILD, "1").output().unwrap();
    assert!(output.status.success() && output.stdout.ends_with(b"during the exit\n"), "{output:?}");
}
