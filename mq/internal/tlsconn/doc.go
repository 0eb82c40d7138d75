// Package tlsconn is TLS as brokers and clients need it: Kafka's key stores and trust stores (stores.go), connections that move large
// messages in few system calls (conn.go), and the rules that make a user of a certificate's subject (rules.go).
package tlsconn
