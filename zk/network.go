package zk

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"
)

// Network is the transport by which servers reach their peers, and clients reach servers. A nil Network in a
// configuration means TCP.
//
// mq.Network has the same method set, so one value serves both. A pointer to
//
//	struct {
//		net.Dialer
//		net.ListenConfig
//	}
//
// is a Network as it is; NewMemoryNetwork returns one that lives in this process. Implementations are safe for
// concurrent use, honour ctx only while they connect, and fail as package net does: net.ErrClosed,
// os.ErrDeadlineExceeded, io.EOF. Package networktest tests an implementation, and [the page on transports] has an
// example.
//
// [the page on transports]: https://github.com/vivarium-go/vivarium/blob/main/zk/docs/guides/transports.md
type Network interface {
	// Listen announces address on network ("tcp"); port 0 picks a free one.
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	// DialContext connects to address on network ("tcp").
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// tcpNetwork is the operating system's network, for clients. A name may resolve to several servers, some of which
// accept connections without serving. So each dial tries the addresses in a new order. A name with both IPv4 and
// IPv6 addresses counts as one host and is left to net.Dialer, which falls back quickly from an unreachable family.
type tcpNetwork struct {
	net.Dialer
	net.ListenConfig
}

func (n *tcpNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	if host == "" { // this machine, whatever its families
		return n.Dialer.DialContext(ctx, network, address)
	}
	addrs, err := n.Resolver.LookupHost(ctx, host)
	if err != nil {
		return nil, err
	}
	isV6 := func(addr string) bool { return strings.Contains(addr, ":") }
	isV4 := func(addr string) bool { return !isV6(addr) }
	if slices.ContainsFunc(addrs, isV6) && slices.ContainsFunc(addrs, isV4) {
		return n.Dialer.DialContext(ctx, network, address)
	}
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	for i, a := range addrs {
		var nc net.Conn
		if nc, err = n.dialOne(ctx, network, net.JoinHostPort(a, port), len(addrs)-i); err == nil {
			return nc, nil
		}
	}
	return nil, err
}

// dialOne dials one of left remaining addresses, within its share of the remaining time.
func (n *tcpNetwork) dialOne(ctx context.Context, network, address string, left int) (net.Conn, error) {
	if end, ok := ctx.Deadline(); ok && left > 1 {
		part, cancel := context.WithTimeout(ctx, time.Until(end)/time.Duration(left))
		defer cancel()
		ctx = part
	}
	return n.Dialer.DialContext(ctx, network, address)
}
