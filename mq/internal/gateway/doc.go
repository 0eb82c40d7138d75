// Package gateway is what the gateways for MQTT, AMQP and STOMP have in common. It knows none of their protocols, and
// reaches the cluster through the clients of mq and zk.
//
// Towards clients, an [Endpoint] opens the listener and has the rule for other machines, and a [Server] accepts
// connections and bounds those that have not logged in. A [Budget] bounds the memory of the others, and a [LimitLog]
// shows the limits that they reach.
//
// Towards the cluster, a [Cluster] connects, a [Supervisor] keeps a backend open from one ZooKeeper session to the
// next, and [Znodes] guards the gateway's znodes and remembers the topics that lack replicas. [PrivateTopics]
// has the brokers close the topics that only gateways use.
package gateway
