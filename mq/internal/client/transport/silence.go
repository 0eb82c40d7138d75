package transport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// A connection that receives nothing may be waiting for a long poll, or its broker may be gone. Closing it in the first
// case loses work, and waiting for the timeout in the second delays failover. The pool tells them apart:
//  1. Pool.watch measures each connection's silence, and starts a probe after silentAfter.
//  2. The probe pings the broker. As long as the broker responds, nothing happens.
//  3. Otherwise the probe refreshes the metadata from other brokers, and decides whether to close the connection.

// silentAfter is how long a connection with a request in flight may receive nothing before the pool probes its broker,
// even if the request is a long poll.
const silentAfter = 2 * time.Second

// socketReader is what a connection reads its responses from.
type socketReader struct{ c *Conn }

// Read reads from the socket, and counts that as a sign of life.
func (r socketReader) Read(b []byte) (int, error) {
	n, err := r.c.conn.Read(b)
	r.c.gotBytes.Store(true)
	return n, err
}

// advanceSilence adds a tick of Pool.watch to the connection's silence, or ends the silence, and returns its length. A
// pause of this process counts as one tick.
func (c *Conn) advanceSilence(tick time.Duration) time.Duration {
	if c.gotBytes.Swap(false) || !c.inFlight() {
		c.silence.Store(0)
		return 0
	}
	return time.Duration(c.silence.Add(int64(tick)))
}

// silent returns the connections to addr that have been silent for silentAfter.
func (p *Pool) silent(addr string) []*Conn {
	return slices.DeleteFunc(p.conns(), func(c *Conn) bool {
		return c.key.addr != addr || c.gotBytes.Load() || time.Duration(c.silence.Load()) < silentAfter
	})
}

// startProbe runs probe for addr, unless it is running.
func (p *Pool) startProbe(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed || p.mu.probing[addr] {
		return
	}
	p.mu.probing[addr] = true
	p.wg.Go(func() {
		p.probe(addr)
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.mu.probing, addr)
	})
}

// probe watches a broker for as long as a connection to it is silent. While the broker responds on another connection,
// the requests are only taking long. Otherwise the client asks other brokers about it, and gives up the silent
// connections if it has left the cluster, or if they stay silent after an outage of the network.
func (p *Pool) probe(addr string) {
	var network redial.Probe
	defer network.Stop()
	for len(p.silent(addr)) > 0 && p.ctx.Err() == nil {
		if !p.responds(addr) {
			p.cluster.RefreshAvoiding(addr)
			if p.isUnlisted(addr) {
				p.failSilent(addr, "is silent, and is not one of the cluster's brokers")
			}
			// This dials in the background, and calls the function if the network was down and has come back.
			network.Start(p.ctx, p.cfg.Dial, addr, func() { p.failSilent(addr, "is silent although the network has returned") })
		}
		_ = retry.Sleep(p.ctx, redial.Period)
	}
}

// isUnlisted reports whether the metadata lists brokers, and none of them is at addr.
func (p *Pool) isUnlisted(addr string) bool {
	brokers := p.cluster.View().Brokers
	return len(brokers) > 0 && !slices.Contains(slices.Collect(maps.Values(brokers)), addr)
}

// responds reports whether the broker at addr shows a sign of life within slowAfter.
func (p *Pool) responds(addr string) bool {
	ctx, cancel := context.WithTimeout(p.ctx, slowAfter)
	defer cancel()
	conn, err := p.Get(ctx, addr, QuickClass)
	if err != nil {
		return errors.Is(err, errBrokerFull) // a broker that refuses for its connection limit is alive
	}
	if time.Duration(conn.silence.Load()) >= silentAfter { // the connection for the ping is itself silent
		return false
	}
	_, err = conn.RoundTripAsIs(ctx, kmsg.NewPtrApiVersionsRequest(), 0)
	return err == nil
}

func (p *Pool) failSilent(addr, why string) {
	for _, c := range p.silent(addr) {
		c.Fail(fmt.Errorf("mq: %s %s: %w", addr, why, os.ErrDeadlineExceeded))
	}
}
