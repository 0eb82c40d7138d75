// Package walcli is the subcommand wal of vivarium, which checks and prints the files of a stopped server or broker. It
// writes no file, keeps no state between runs and starts no goroutine.
package walcli
