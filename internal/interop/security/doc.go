// Package security checks TLS, SASL, ACLs and limits with third-party clients, and compares what our servers refuse
// with what Apache's refuse.
package security
