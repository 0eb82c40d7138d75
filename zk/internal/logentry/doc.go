// Package logentry defines an entry of the replicated log: an Envelope, followed by a transaction of package tree.
package logentry
