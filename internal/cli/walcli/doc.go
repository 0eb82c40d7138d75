// Package walcli has the subcommands of vivarium that work on the files of a stopped server or broker: wal checks and
// prints them, dirs lists their topics, and repair salvages them. Only "repair -apply" changes files.
package walcli
