// Package kafkacli has the subcommands of vivarium that are clients of Kafka. Most replace one of Apache Kafka's
// scripts, with the same flags, output and exit codes; mq/docs/reference/commands.md is their manual.
//
// Such a command is a tool: a table of flags (flags.go) and a function of a call (tool.go). A call owns the clients of
// one run and closes them at its end. It reaches the brokers through client.go and request.go, ZooKeeper through
// zookeeper.go, and the terminal through output.go and json.go. Goroutines draw the progress line, report a slow step,
// read standard input (lines.go), and watch a consumer for idleness and new topics (consume.go). Only the reader can
// outlive the call.
//
// Users' scripts parse standard output, so its wording and spacing are Kafka's, oddities included; TestKafkaCommands in
// internal/interop compares them. Standard error is for people, and has our own wording.
package kafkacli
