// Package command is the entry point of vivarium. It finds the subcommand, runs it until a signal arrives, and turns
// its error into an exit code. The subcommands are in four packages that do not know each other:
//
//   - daemon: up, node, zk, broker and console, which serve until they are stopped
//   - zkcli: cli and status, the clients of ZooKeeper
//   - kafkacli: the equivalents of Kafka's scripts, and copy, elect and links
//   - walcli: wal, which reads the files of a stopped process
//
// The package owns the process's signal handlers and GOMAXPROCS, and starts no goroutine.
package command
