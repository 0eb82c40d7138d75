// Package tools has the commands that stand in for Apache Kafka's scripts: they take their flags, print what they print and end with their
// exit status. mq/docs/commands.md is the manual.
//
// A command is a [Tool]: a table of flags (flags.go) and a function of a call (tool.go). It reaches brokers through client.go and ask.go,
// ZooKeeper through zookeeper.go, and the terminal through screen.go.
//
// Scripts parse standard output, so its wording and spacing are Kafka's, odd ones too; TestKafkaCommands in internal/interop compares them.
// Standard error is for people, and in our own words.
package tools
