// Package kafkacfg knows the keys of Kafka's server.properties and reads such files.
//
// table.go lists the keys and what becomes of each. Parse checks every line by itself; the methods of File work out what several keys
// say together. Package mq makes a Config of the results, and package broker describes its configuration by the same table.
package kafkacfg
