package zkcli

import (
	"errors"

	"github.com/vivarium-go/vivarium/zk"
)

// Scripts match the error messages of zkCli.sh, so these errors have its exact texts, misspellings included.

// unknownCommand is the error for a command name that does not exist.
type unknownCommand string

func (u unknownCommand) Error() string { return "Command not found: Command not found " + string(u) }

// usageError is the error of a command with wrong arguments. Its text is the command's usage.
type usageError struct{ usage string }

func (e usageError) Error() string { return e.usage }

// cliError is an error with zkCli's exact text.
type cliError string

func (c cliError) Error() string { return string(c) }

// pathError is the error of a request for a path.
type pathError struct {
	path string
	err  error
}

// Error returns the text that zkCli prints.
func (e pathError) Error() string {
	switch {
	case errors.Is(e.err, zk.ErrReconfigInProgress):
		return "Another reconfiguration is in progress -- concurrent reconfigs not supported (yet)"
	case errors.Is(e.err, zk.ErrNewConfigNoQuorum):
		return "No quorum of new config is connected and up-to-date with the leader of last commmitted config - " +
			"try invoking reconfiguration after new servers are connected and synced"
	}

	for _, known := range []struct {
		err  error
		text string
	}{
		{zk.ErrNoNode, "Node does not exist: "},
		{zk.ErrNodeExists, "Node already exists: "},
		{zk.ErrNotEmpty, "Node not empty: "},
		{zk.ErrEphemeralParent, "Ephemerals cannot have children: "},
		{zk.ErrInvalidACL, "Acl is not valid : "},
		{zk.ErrNoAuth, "Insufficient permission : "},
		{zk.ErrBadVersion, "version No is not valid : "},
		{zk.ErrQuotaExceeded, "Quota has exceeded : "},
		{zk.ErrBadArguments, "Arguments are not valid : "},
		{zk.ErrNotReadOnly, "Not a read-only call: "},
	} {
		if errors.Is(e.err, known.err) {
			return known.text + e.path
		}
	}

	for code, text := range codeText {
		if errors.Is(e.err, code) {
			if e.path != "" {
				text += " for " + e.path
			}
			return "KeeperErrorCode = " + text
		}
	}
	return e.err.Error()
}

// codeText has zkCli's texts for the remaining error codes.
var codeText = map[zk.Error]string{
	zk.ErrNoWatcher: "No such watcher", zk.ErrReconfigDisabled: "Reconfig is disabled", zk.ErrUnimplemented: "Unimplemented",
	zk.ErrConnectionLoss: "ConnectionLoss", zk.ErrSessionExpired: "Session expired", zk.ErrAuthFailed: "AuthFailed",
}

func (e pathError) Unwrap() error { return e.err }

// withPath attaches a path to err. It returns nil if err is nil.
func withPath(path string, err error) error {
	if err == nil {
		return nil
	}
	return pathError{path, err}
}
