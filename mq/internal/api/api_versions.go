package api

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// apiVersions handles ApiVersions. The response header is always version 0. An unsupported version gets a version 0
// body with an error and the list of APIs, so that a newer client can fall back (KIP-511).
func (cl *call) apiVersions(body []byte) error {
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.ApiKeys = apiVersionsKeys(cl.conn.server.backend.Metadata.Image())
	if !cl.api.serves(cl.version) {
		resp.ErrorCode = int16(kerr.UnsupportedVersion)
		cl.version = 0
		cl.reply(resp)
		return nil
	}
	if err := cl.decode(body); err != nil {
		return err
	}

	if code := cl.conn.server.checkExpected(cl.req.(*kmsg.ApiVersionsRequest)); code != kerr.None {
		resp.ErrorCode = int16(code)
		resp.ApiKeys = nil
	} else if cl.version >= 3 {
		cl.conn.server.addFeatures(resp)
		cl.conn.librdkafka = isLibrdkafka(cl.req.(*kmsg.ApiVersionsRequest).ClientSoftwareName)
		offerRemoval(cl.req.(*kmsg.ApiVersionsRequest), resp)
		offerRelay(cl.req.(*kmsg.ApiVersionsRequest), resp)
		cl.conn.server.offerBackup(cl.req.(*kmsg.ApiVersionsRequest), resp)
		cl.conn.offerSharing(cl.req.(*kmsg.ApiVersionsRequest), resp)
		cl.conn.server.reportClock(cl.req.(*kmsg.ApiVersionsRequest), resp)
		cl.conn.noteProcess(cl.req.(*kmsg.ApiVersionsRequest))
		cl.conn.offerRunning(cl.req.(*kmsg.ApiVersionsRequest), resp)
	}
	if cl.version < 4 { // Java clients before Kafka 3.9 fail on a feature that may be switched off (KAFKA-17011)
		resp.SupportedFeatures = slices.DeleteFunc(resp.SupportedFeatures, func(f kmsg.ApiVersionsResponseSupportedFeature) bool { return f.MinVersion == 0 })
	}
	cl.reply(resp)
	return nil
}

// checkExpected refuses a client that expects another broker at this address (KIP-1242). A client names both cluster
// and broker, or neither.
func (s *Server) checkExpected(req *kmsg.ApiVersionsRequest) kerr.Code {
	switch m := s.backend.Metadata; {
	case (req.ClusterID == nil) != (req.NodeID == -1):
		return kerr.InvalidRequest
	case req.ClusterID != nil && (*req.ClusterID != m.Image().ClusterID || req.NodeID != m.Self()):
		return kerr.RebootstrapRequired
	}
	return kerr.None
}

// addFeatures adds the features that all brokers support. With transaction.version 2 each transaction has its own
// epoch, and Produce adds partitions to it (KIP-890). share.version 2 means share groups with dead letters (KIP-1191).
// group.version 1 means the consumer protocol (KIP-848).
func (s *Server) addFeatures(resp *kmsg.ApiVersionsResponse) {
	img := s.backend.Metadata.Image()
	resp.FinalizedFeaturesEpoch = 0
	addFeature(resp, "group.version", 1, img.ConsumerGroups())
	addFeature(resp, "transaction.version", bumpingTxnVersion, img.Transactional())
	addFeature(resp, "share.version", 2, img.Queues())
}

func addFeature(resp *kmsg.ApiVersionsResponse, name string, newest int16, agreed bool) {
	supported := kmsg.ApiVersionsResponseSupportedFeature{Name: name, MaxVersion: newest}
	resp.SupportedFeatures = append(resp.SupportedFeatures, supported)
	if !agreed {
		return
	}
	finalized := kmsg.ApiVersionsResponseFinalizedFeature{Name: name, MinVersionLevel: newest, MaxVersionLevel: newest}
	resp.FinalizedFeatures = append(resp.FinalizedFeatures, finalized)
	resp.FinalizedFeaturesEpoch++ // clients ignore an epoch that is not newer
}

// reportClock tells another broker, or a console, what this machine's clock says.
func (s *Server) reportClock(req *kmsg.ApiVersionsRequest, resp *kmsg.ApiVersionsResponse) {
	if s.cfg.Clock == nil || wire.Tagged(&req.UnknownTags, wire.ClockTag) == nil {
		return
	}
	resp.UnknownTags.Set(wire.ClockTag, s.cfg.Clock.Report().AppendTo(nil))
	if ahead, _ := s.cfg.Clock.Offsets(); ahead != 0 {
		resp.UnknownTags.Set(wire.ClockOffsetTag, binary.BigEndian.AppendUint64(nil, uint64(ahead)))
	}
}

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

// running returns the time for the client's timeouts. Towards another process a pause counts in full (R29).
func (c *conn) running() *pause.Clock {
	if !c.inProcess() {
		return nil
	}
	return c.server.cfg.Clock.Running()
}

// offerRunning shares that time with our own client.
func (c *conn) offerRunning(req *kmsg.ApiVersionsRequest, resp *kmsg.ApiVersionsResponse) {
	if running := c.running(); running != nil && wire.Tagged(&req.UnknownTags, wire.LifeTag) != nil {
		resp.UnknownTags.Set(wire.RunningTag, []byte(running.Name()))
	}
}

// memberHost is the client's host as the records of groups have it: Java's form NAME/ADDRESS, where the name is what
// Config.ProcessOf has returned.
func (c *conn) memberHost() string {
	if process := c.process.Load(); process != nil {
		return *process + "/" + c.host
	}
	return "/" + c.host
}

// shownHost returns a memberHost without its name.
func shownHost(host string) string { return host[max(strings.IndexByte(host, '/'), 0):] }
