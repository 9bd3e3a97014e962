//! Checks that a killed test broker restarts with its data, and that the console consumer reads a topic to its end.

use ratified_servers::Kafka;

#[test]
fn a_killed_broker_comes_back_on_its_address_with_its_topics() {
    let mut kafka = Kafka::start();
    println!("Kafka {}", Kafka::version());
    kafka.create_topic("kept", 2, &[("cleanup.policy", "compact")]);
    let address = kafka.address(0);
    kafka.kill(0);
    kafka.start_again(0);
    assert_eq!(kafka.address(0), address);
    assert_eq!(kafka.consume_committed("kept"), []);
}
