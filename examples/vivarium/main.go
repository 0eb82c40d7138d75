// Command vivarium runs a ZooKeeper ensemble and a Kafka cluster in one process,
// or one ZooKeeper server of a zoo.cfg, or one broker of a server.properties, and looks after them.
//
//	vivarium up [-servers 3] [-brokers 3] [-zk-port 2181] [-kafka-port 9092] [-data DIR] [-zk-config FILE] [-kafka-config FILE]
//	            [-console-port PORT [-console-writes] [-console-faults]]
//	vivarium node -id N -hosts HOST,… -data DIR [-tls-cert FILE -tls-ca FILE | -allow-insecure] [-kafka-config FILE]
//	vivarium zk -config zoo.cfg [-jaas FILE] [-new | -import DIR [-import-logs DIR] | -restore FILE | -export DIR]
//	vivarium broker -config server.properties [-allow-insecure]
//	vivarium console [-kafka HOST:PORT,…] [-zookeeper HOST:PORT,…] [-port 8080] [-command-config FILE] [-writes]
//	vivarium copy --from HOST:PORT --to HOST:PORT --state DIR [--topics PATTERN] [--follow | --verify [--accept KINDS]]
//	vivarium cli [-server HOST:PORT,…[/CHROOT]] [-client-configuration FILE] [-jaas FILE] [COMMAND]
//	vivarium status [-server HOST:PORT] [-client-configuration FILE]
//	vivarium elect [-server HOST:PORT,…] [-command-config FILE] [-type preferred|unclean] -all | TOPIC [PARTITION…]
//	vivarium repair [-apply] DIR…
//	vivarium wal check DIR… | dump DIR
//	vivarium version
//	vivarium topics|console-producer|console-consumer|consumer-groups|configs|acls FLAGS
//	vivarium get-offsets|delete-records|dump-log|perf-producer|perf-consumer|reassign-partitions|log-dirs FLAGS
//	vivarium links DIR
//
// The server.properties of Kafka 4, with process.roles=broker,controller, runs as a node: see mq/docs/node.md. With
// -env and --override KEY=VALUE, up, node and broker take properties from KAFKA_* variables and from the command line.
// With -check, each command that serves validates its configuration and exits.
//
// With -metrics [HOST:]PORT, up, node and broker serve metrics and health over HTTP: see mq/docs/monitoring.md.
//
// Real clients work against it as they are. SIGINT and SIGTERM stop up, node, zk and broker cleanly, also while they
// start; a second one ends any command at once. Exit codes: 0 after a clean stop, 1 after an error, 2 after a wrong
// flag, 127 after an unknown command of cli. The commands from topics on have the flags, output and exit codes of
// Kafka's scripts, whose names links gives to this program: see mq/docs/commands.md.
package main

import "github.com/vivarium-go/vivarium/examples/vivarium/internal/command"

func main() { command.Main() }
