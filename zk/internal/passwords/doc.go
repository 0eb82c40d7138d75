// Package passwords decides which SASL passwords a running server accepts.
//
// A password ends at once when it is replaced or its user is removed, with one exception. Kafka's brokers read
// their password only at their start, and all have the same one, so withdrawing it would stop the whole cluster. Their
// former password therefore stays valid beside the new one, until the server restarts or their user is removed.
package passwords
