// Package queuecli is the subcommand queues, which counts, declares, pauses, purges and deletes queues, finds and
// cancels their messages, and lists and changes their retries and dead letters. It stands on the exported API of
// package mq, and has no state.
package queuecli
