// Package tlsconn provides TLS for brokers and clients: Kafka's key stores and trust stores (stores.go), connections
// that transfer large messages in few system calls (conn.go), and the rules that map a certificate's subject to a user
// (rules.go).
package tlsconn
