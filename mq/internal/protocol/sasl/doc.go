// Package sasl implements the client and server sides of Kafka's SASL mechanisms: PLAIN (RFC 4616), SCRAM (RFC 5802,
// 7677) and OAUTHBEARER (RFC 7628). A Server starts an Exchange for each login. A Client authenticates with requests
// that its caller sends.
//
// As in Kafka, names and passwords are UTF-8 without normalization, SCRAM has no channel binding, and a client cannot
// act as another user. No error repeats a password or a token.
package sasl
