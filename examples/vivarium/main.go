// Command vivarium runs a ZooKeeper ensemble and a Kafka cluster in one process, or one server of either, and is a
// client of both.
//
//	vivarium up            runs a cluster on loopback ports
//	vivarium help          lists the commands, each with an example
//	vivarium help COMMAND  lists a command's flags
//
// SIGINT and SIGTERM stop a server cleanly, also while it starts; a second signal stops any command at once. Exit
// codes: 0 after a clean stop, 1 after an error, 2 after a wrong flag, 127 after an unknown command of cli. The
// counterparts of Kafka's scripts have the flags, output and exit codes of those scripts. See [the page on commands].
//
// [the page on commands]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/reference/commands.md
package main

import "github.com/vivarium-go/vivarium/internal/cli/command"

func main() { command.Main() }
