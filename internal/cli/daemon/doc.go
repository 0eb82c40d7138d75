// Package daemon has the subcommands of vivarium that serve in the foreground until their context ends: [Up], [Node],
// [Zookeeper], [Broker] and [Console]. Each prints a line that begins with "ready" once it serves clients. With -check
// it validates its configuration instead, and returns.
//
// A subcommand owns the servers that it starts, and stops them before it returns. Besides theirs it runs a goroutine
// for each HTTP listener, one that reports to the service manager (notify.go), and, for [Zookeeper], one that keeps the
// dynamic configuration file up to date (zk_members.go). With -mqtt, -amqp and -stomp, [Up] and [Node] start gateways
// after their brokers, and stop them before those (gateway.go, protocols.go).
package daemon
