// Package sasl has both ends of the logins that Kafka's brokers and clients speak: PLAIN (RFC 4616), SCRAM (RFC 5802, 7677) and OAUTHBEARER (RFC 7628).
// A Server begins an Exchange for each login; a Client runs one over requests that its caller sends.
//
// As in Kafka, names and passwords are UTF-8 without normalization, SCRAM has no channel binding, and a client cannot act as another user.
// No error repeats a password or a token.
package sasl
