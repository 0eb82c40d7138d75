// Package console is a web console for a Kafka cluster and its ZooKeeper ensemble. It shows topics, groups and their
// lag, records, queues, the gateways' clients, AMQP exchanges and bindings, brokers, sessions and znodes. The cluster
// may run in this process or on other machines.
//
// [New] returns an http.Handler, which you can mount at any path that ends in a slash. It needs a login:
// [Config.Password], or the program's own, which [Config.Hosts] declares. Every viewer sees everything that the
// console's own clients may see, and by default can change nothing. While no page is open, the console holds no
// connection and runs no goroutine.
//
// See [the page on the console]. The routes below api/ are private to the console's web page, and may change in any
// release.
//
// [the page on the console]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/console.md
package console
