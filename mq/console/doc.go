// Package console is a web page that shows a Kafka cluster and its ZooKeeper ensemble: topics, groups and their lag,
// records, queues, the clients of gateways, AMQP's exchanges and bindings, brokers, sessions and znodes. The cluster
// runs in this process or on other machines.
//
// [New] returns an http.Handler to mount at any path that ends in a slash. It answers this machine only and changes
// nothing, unless its [Config] says otherwise. It has no login: every viewer sees what the console's own clients may
// see. While nobody looks it has no connection and no goroutine.
//
// See [the page on the console]. The routes below api/ belong to the page, and change with it.
//
// [the page on the console]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/console.md
package console
