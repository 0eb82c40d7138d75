// Package cmdline has what the subcommands of vivarium share: their signature, the parsing of flags, the errors that
// decide the exit code, and the files and variables that configure clients. It has no state and starts no goroutine.
package cmdline
