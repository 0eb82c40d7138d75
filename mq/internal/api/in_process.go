package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A program that embeds a broker often runs clients too. Such a client is paused whenever the broker is, as by a
// debugger, so a pause must not make it time out. It also ends with the broker, so its group need not wait for it after
// a restart. The broker recognizes such a client at its first ApiVersions request.

// noteProcess records whether the client runs in this broker's process. See wire.LifeTag.
func (c *conn) noteProcess(req *kmsg.ApiVersionsRequest) {
	if c.server.cfg.ProcessOf == nil || c.process.Load() != nil {
		return
	}
	var token string
	req.UnknownTags.Each(func(tag uint32, value []byte) {
		if tag == wire.LifeTag {
			token = string(value)
		}
	})
	c.process.Store(new(c.server.cfg.ProcessOf(token, c.nc.RemoteAddr())))
}

// inProcess reports whether the client runs in this broker's process.
func (c *conn) inProcess() bool {
	process := c.process.Load()
	return process != nil && *process != ""
}

// timeoutClock returns the clock for the client's timeouts. For a client in this process, the clock leaves out the
// pauses of the process. For other clients the result is nil, which measures ordinary time.
func (c *conn) timeoutClock() *pause.Clock {
	if !c.inProcess() {
		return nil
	}
	return c.server.cfg.Clock.Running()
}

// offerTimeoutClock names the timeoutClock to this module's client, which then uses it for its own timeouts.
func (c *conn) offerTimeoutClock(req *kmsg.ApiVersionsRequest, resp *kmsg.ApiVersionsResponse) {
	if running := c.timeoutClock(); running != nil && wire.Tagged(&req.UnknownTags, wire.LifeTag) != nil {
		resp.UnknownTags.Set(wire.RunningTag, []byte(running.Name()))
	}
}

// memberHost returns the client's host in the form in which groups store it, Java's NAME/ADDRESS. NAME identifies the
// broker's process if the client runs in it, and is empty otherwise.
func (c *conn) memberHost() string {
	if process := c.process.Load(); process != nil {
		return *process + "/" + c.host
	}
	return "/" + c.host
}

// shownHost removes NAME from a result of memberHost, for responses that describe groups.
func shownHost(host string) string { return host[max(strings.IndexByte(host, '/'), 0):] }
