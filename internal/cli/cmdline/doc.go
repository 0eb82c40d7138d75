// Package cmdline has what the subcommands of vivarium share: their signature, the parsing of flags, the errors that
// decide the exit code, the files and variables that configure clients, and a connection to Kafka that says when it
// retries. The timer of that notice is its only goroutine.
package cmdline
