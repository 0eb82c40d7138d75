package console

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk"
)

// This file queries remote ZooKeeper servers with four-letter words, ZooKeeper's plain-text admin commands: srvr for a
// server's status, and cons, wchc and dump for its sessions.

// wordBytesMax bounds the response to a four-letter word.
const wordBytesMax = 8 << 20

// zookeeperServers returns the servers of Config.Zookeeper, and the chroot without a trailing slash.
func (h *Handler) zookeeperServers() (addresses []string, chroot string) {
	chroot = h.cfg.Zookeeper.Chroot
	for _, entry := range h.cfg.Zookeeper.Servers {
		servers, root, _ := zk.ParseConnectString(entry) // New has checked it
		addresses = append(addresses, servers...)
		chroot = cmp.Or(chroot, root)
	}
	return addresses, strings.TrimSuffix(chroot, "/")
}

// sendWord sends a four-letter word to a remote server: the client protocol reveals nothing about servers and sessions.
func (h *Handler) sendWord(ctx context.Context, address, word string) (string, error) {
	dial := new(net.Dialer).DialContext
	if network := h.cfg.Zookeeper.Network; network != nil {
		dial = network.DialContext
	}

	plain, err := dial(ctx, "tcp", address)
	if err != nil {
		return "", err
	}
	defer plain.Close()
	defer context.AfterFunc(ctx, func() { _ = plain.Close() })()
	conn := plain
	if secure := h.cfg.Zookeeper.TLS; secure != nil {
		if secure, err = tlsrenew.Dialing(secure, plain, address); err != nil {
			return "", err
		}
		conn = tls.Client(plain, secure)
	}

	if _, err := io.WriteString(conn, word); err != nil {
		return "", cmp.Or(ctx.Err(), err)
	}
	b, err := io.ReadAll(io.LimitReader(conn, wordBytesMax))
	switch response := string(b); {
	case err != nil && !errors.Is(err, io.ErrUnexpectedEOF):
		return "", cmp.Or(ctx.Err(), err)
	case len(b) == wordBytesMax:
		return "", fmt.Errorf("the response to %s is longer than %d bytes", word, wordBytesMax)
	case strings.HasPrefix(response, word+" is not executed"):
		return "", fmt.Errorf("%s is not in its 4lw.commands.whitelist", word)
	default:
		return response, nil
	}
}

func (h *Handler) remoteServer(ctx context.Context, address string) machineStatus {
	response, err := h.sendWord(ctx, address, "srvr")
	if err != nil {
		return machineStatus{Address: address, Down: true, Problem: errorText(err)}
	}
	described := map[string]string{}
	for line := range strings.Lines(response) {
		name, value, _ := strings.Cut(line, ":")
		described[name] = strings.TrimSpace(value)
	}
	return machineStatus{Address: address, Role: cmp.Or(described["Mode"], "not serving"), Zxid: described["Zxid"], Znodes: described["Node count"], Connections: described["Connections"]}
}

// remoteSessions returns what a server reports, with an error for the first word that it refuses.
func (h *Handler) remoteSessions(ctx context.Context, address string) ([]session, error) {
	connections, err := h.sendWord(ctx, address, "cons")
	if err != nil {
		return nil, err
	}
	watches, watchesErr := h.sendWord(ctx, address, "wchc")
	dump, dumpErr := h.sendWord(ctx, address, "dump")
	return parseSessions(connections, watches, dump), cmp.Or(watchesErr, dumpErr)
}

// connectionLine matches a line of cons, such as /10.0.0.1:5000[1](…sid=0x1f,…to=30000…). Its groups are the client's
// address, the session id and the timeout.
var connectionLine = lazy.Regexp{Expr: `/(\S+)\[\d+\]\(.*sid=(0x[0-9a-f]+),.*\bto=(\d+)`}

// parseSessions parses the responses to cons, wchc and dump.
func parseSessions(connections, watches, dump string) (all []session) {
	watched := pathsBySession(watches)
	owned := pathsBySession(dump)
	for _, m := range connectionLine.Get().FindAllStringSubmatch(connections, -1) {
		all = append(all, session{Client: m[1], ID: m[2], Timeout: m[3], Watches: newPaths(watched[m[2]]), Ephemerals: newPaths(owned[m[2]])})
	}
	return all
}

// pathsBySession reads lines with a session id, each followed by indented paths.
func pathsBySession(text string) map[string][]string {
	out := map[string][]string{}
	id := ""
	for line := range strings.Lines(text) {
		if line = strings.TrimRight(line, "\r\n"); strings.HasPrefix(line, "\t/") {
			out[id] = append(out[id], line[1:])
		} else {
			id = strings.TrimSuffix(line, ":")
		}
	}
	return out
}
