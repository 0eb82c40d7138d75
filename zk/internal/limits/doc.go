// Package limits bounds what clients can make a server hold: connections, requests, watches and unread output.
package limits
