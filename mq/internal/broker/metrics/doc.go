// Package metrics serves the brokers' metrics in the Prometheus text format.
//
// broker.go writes the series of one broker, with the names that the JMX exporter's usual rules give Kafka's MBeans.
// cluster.go writes the series of the whole cluster, with the names of kafka_exporter. The names of all other series
// begin with vivarium_.
package metrics
