// Package zkcli has the subcommands of vivarium that are clients of ZooKeeper: [Shell] takes the commands of Apache's
// zkCli.sh and prints what that prints, and [Status] does the same for zkServer.sh status.
//
// A shell (shell.go) owns one session at a time, and runs the commands (verbs.go) on the caller's goroutine. Other
// goroutines read the input, open the session, watch for a lost connection while a command runs (connect.go), and send
// the requests of a recursive command (walk.go). Only the reader can outlive [Shell], blocked on the input.
package zkcli
