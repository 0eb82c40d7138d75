// Package command is the entry point of vivarium. It finds the subcommand in a table (table.go), runs it until a signal
// arrives, and turns its error into an exit code. Help and completion come from the same table. The subcommands are in
// packages that do not know each other:
//
//   - daemon: up, node, zk, broker and console, which serve until they are stopped
//   - zkcli: cli and status, the clients of ZooKeeper
//   - kafkacli: the equivalents of Kafka's scripts, and copy, elect and links
//   - queuecli: queues
//   - nodecli: secret, remove-node and spread
//   - mqttcli: mqtt-sessions and mqtt-user
//   - walcli: wal, repair and dirs, which work on the files of a stopped process
//
// The package owns the process's signal handlers and GOMAXPROCS, and starts no goroutine.
package command
