// Package metrics serves what brokers know in Prometheus' text format.
//
// broker.go has the series of one broker, named as the JMX exporter's usual rules name Kafka's MBeans. cluster.go has those of the whole cluster, named
// as kafka_exporter names them. Series that neither has begin with vivarium_.
package metrics
