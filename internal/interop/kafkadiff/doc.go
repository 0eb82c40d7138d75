// Package kafkadiff sends the same requests to our brokers and to Apache Kafka, and compares every field of every
// response. Only a rule that names the request may excuse a difference.
package kafkadiff
