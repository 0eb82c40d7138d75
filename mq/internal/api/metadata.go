package api

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

func (s *Server) metadata(cl *call, req *kmsg.MetadataRequest) {
	resp := response[*kmsg.MetadataResponse](cl)
	if s.cfg.AwaitFailover != nil {
		s.cfg.AwaitFailover(cl.conn.hasMovedRecords)
	}

	create := req.AllowAutoTopicCreation || cl.version < 4
	if create && s.cfg.Hook != nil {
		s.createForTest(cl, req)
	}

	img := cl.clientImage()
	resp.ControllerID = img.Controller
	if wire.Tagged(&req.UnknownTags, wire.DigestTag) != nil && img == s.backend.Metadata.Image() {
		resp.UnknownTags.Set(wire.DigestTag, binary.BigEndian.AppendUint64(nil, img.Digest))
	}
	if img.ClusterID != "" {
		resp.ClusterID = &img.ClusterID
	}
	for _, id := range img.Advertised() {
		if b, ok := brokerFor(img.Brokers[id], cl.conn.listener); ok {
			resp.Brokers = append(resp.Brokers, b)
		}
	}

	all := req.Topics == nil || (cl.version == 0 && len(req.Topics) == 0)
	if all {
		for _, name := range img.TopicNames() {
			resp.Topics = append(resp.Topics, topicFor(img, img.Topics.Get(name), cl.conn.listener))
		}
	}
	type subject struct {
		name string
		id   [16]byte
	}
	req.Topics = apimsg.DistinctBy(req.Topics, func(t *kmsg.MetadataRequestTopic) subject {
		if t.TopicID != [16]byte{} { // the id decides
			return subject{id: t.TopicID}
		}
		return subject{name: apimsg.Text(t.Topic)}
	})
	for i := range req.Topics {
		resp.Topics = append(resp.Topics, s.requestedTopic(img, &req.Topics[i], create && cl.access.CanAutoCreate(apimsg.Text(req.Topics[i].Topic)), cl.conn.listener))
	}
	if cl.version == 0 {
		withoutOffline(resp.Topics)
	}

	if gateway := wire.Tagged(&req.UnknownTags, wire.GatewayTag); gateway != nil {
		s.describeGatewayLogin(string(gateway), cl, resp)
	}
	if req.IncludeClusterAuthorizedOperations {
		resp.AuthorizedOperations = clusterOperations
	}
	if req.IncludeTopicAuthorizedOperations {
		for i := range resp.Topics {
			if resp.Topics[i].Topic != nil {
				resp.Topics[i].AuthorizedOperations = topicOperations
			}
		}
		if principal := wire.Tagged(&req.UnknownTags, wire.PrincipalTag); principal != nil {
			s.narrowTo(string(principal), cl, resp)
		}
	}
	cl.reply(resp)
}

// describeGatewayLogin tells a gateway which principal it has logged in as, whether it reaches its private topics only
// by wildcards, and whether those topics are already closed to it.
func (s *Server) describeGatewayLogin(gateway string, cl *call, resp *kmsg.MetadataResponse) {
	if s.cfg.Authorizer == nil || !s.backend.Metadata.Image().PrivateTopics() {
		return
	}

	resp.UnknownTags.Set(wire.GatewayTag, []byte(cl.conn.client.Principal))
	if cl.access == nil || !cl.access.ReliesOnWildcards(gateway) {
		return
	}

	resp.UnknownTags.Set(wire.WildcardTag, []byte{1})
	if cl.access.IsBarred(acl.Describe, acl.Topic, gateway+acl.RelaySuffix) {
		resp.UnknownTags.Set(wire.BarredTag, []byte{1})
	}
}

// narrowTo reduces the authorized operations on topics to those of another principal on the client's host. A client
// that may not see the ACLs gets no topics.
func (s *Server) narrowTo(principal string, cl *call, resp *kmsg.MetadataResponse) {
	resp.UnknownTags.Set(wire.PrincipalTag, []byte(principal))
	if s.cfg.Authorizer == nil {
		return
	}
	other := s.authorizer.Access(acl.Client{Principal: principal, Host: cl.conn.client.Host}, cl.key, cl.version)
	if !cl.access.CanCluster(acl.Describe) {
		resp.Topics = nil
	}
	for i := range resp.Topics {
		other.Narrow(&resp.Topics[i].AuthorizedOperations, acl.Topic, apimsg.Text(resp.Topics[i].Topic))
	}
}

// clientImage returns the image for a response that tells the client where to go. If the client should rather ask
// another broker, the connection closes after that response.
func (cl *call) clientImage() *metadata.Image {
	s := cl.conn.server
	if s.cfg.ClientImage == nil {
		return s.backend.Metadata.Image()
	}
	img, dismiss := s.cfg.ClientImage()
	if dismiss {
		cl.conn.drain()
	}
	return img
}

// withoutOffline removes offline replicas and sets an error: clients of version 0 expect to reach every listed broker.
func withoutOffline(topics []kmsg.MetadataResponseTopic) {
	for i := range topics {
		for j := range topics[i].Partitions {
			p := &topics[i].Partitions[j]
			if len(p.OfflineReplicas) == 0 {
				continue
			}
			offline := func(id int32) bool { return slices.Contains(p.OfflineReplicas, id) }
			p.Replicas = slices.DeleteFunc(slices.Clone(p.Replicas), offline) // the slices belong to the image
			p.ISR = slices.DeleteFunc(slices.Clone(p.ISR), offline)
			if p.ErrorCode == 0 {
				p.ErrorCode = int16(kerr.ReplicaNotAvailable)
			}
		}
	}
}

// The bits of authorized operations (KIP-430). Without an authorizer a client has all of them.
const (
	mayRead, mayWrite, mayCreate, mayDelete, mayAlter, mayDescribe            = 1 << 3, 1 << 4, 1 << 5, 1 << 6, 1 << 7, 1 << 8
	mayActAsBroker, mayDescribeConfigs, mayAlterConfigs, mayWriteIdempotently = 1 << 9, 1 << 10, 1 << 11, 1 << 12

	topicOperations   = mayRead | mayWrite | mayCreate | mayDelete | mayAlter | mayDescribe | mayDescribeConfigs | mayAlterConfigs
	clusterOperations = mayCreate | mayAlter | mayDescribe | mayActAsBroker | mayDescribeConfigs | mayAlterConfigs | mayWriteIdempotently
	groupOperations   = mayRead | mayDelete | mayDescribe | mayDescribeConfigs | mayAlterConfigs
)

// requestedTopic describes one topic asked for by name or id.
func (s *Server) requestedTopic(img *metadata.Image, req *kmsg.MetadataRequestTopic, create bool, listener string) kmsg.MetadataResponseTopic {
	if id := zklayout.ID(req.TopicID); !id.IsZero() {
		if t := img.TopicByID(id); t != nil {
			return topicFor(img, t, listener)
		}
		return apimsg.UnknownTopic(nil, req.TopicID, kerr.UnknownTopicID)
	}
	if req.Topic == nil {
		return apimsg.UnknownTopic(nil, req.TopicID, kerr.InvalidTopicException)
	}
	name := *req.Topic
	if t := img.Topics.Get(name); t != nil {
		return topicFor(img, t, listener)
	}
	code := kerr.UnknownTopicOrPartition
	if topicname.Check(name) != "" {
		code = kerr.InvalidTopicException
	} else if (create || name == delay.Topic) && s.backend.Admin.AutoCreate(name) {
		code = kerr.LeaderNotAvailable
	}
	return apimsg.UnknownTopic(req.Topic, req.TopicID, code)
}

// brokerFor describes a live broker to the clients of a listener. It returns false if the broker has no such listener.
func brokerFor(b *metadata.Broker, listener string) (kmsg.MetadataResponseBroker, bool) {
	e, ok := b.Endpoint(listener)
	return kmsg.MetadataResponseBroker{NodeID: b.ID, Host: e.Host, Port: e.Port, Rack: apimsg.Optional(b.Rack)}, ok
}

func topicFor(img *metadata.Image, t *metadata.Topic, listener string) kmsg.MetadataResponseTopic {
	r := kmsg.NewMetadataResponseTopic()
	r.Topic, r.TopicID, r.IsInternal = &t.Name, t.ID, topicname.Internal(t.Name)
	r.Partitions = make([]kmsg.MetadataResponseTopicPartition, len(t.Partitions))
	for i := range t.Partitions {
		p, out := &t.Partitions[i], &r.Partitions[i]
		*out = kmsg.NewMetadataResponseTopicPartition()
		out.Partition = int32(i)
		out.Replicas = p.Replicas
		out.ISR = p.State.ISR
		out.Leader = img.Leader(p)
		out.LeaderEpoch = p.State.LeaderEpoch
		if p.Version < 0 {
			out.LeaderEpoch = -1
		}
		for _, id := range p.Replicas {
			if img.Offline(p, id) || slices.Contains(p.State.Offline, id) {
				out.OfflineReplicas = append(out.OfflineReplicas, id)
			}
		}
		if leader := img.Brokers[out.Leader]; leader == nil {
			out.ErrorCode = int16(kerr.LeaderNotAvailable)
			out.Leader = zklayout.NoLeader
		} else if _, ok := leader.Endpoint(listener); !ok {
			out.ErrorCode = int16(kerr.ListenerNotFound)
		}
	}
	return r
}

// topicRef is a topic as a request names it: by name or by id, according to its version.
type topicRef struct {
	name string
	id   zklayout.ID
}

// partitionRef is a partition as a request names it.
type partitionRef struct {
	topicRef
	index int32
}

// findPartition returns the broker's replica of a partition, or nil and an error code.
func (s *Server) findPartition(p partitionRef, byID bool) (backend.Partition, kerr.Code) {
	if byID {
		return s.backend.Logs.FindByID(p.id, p.index)
	}
	return s.backend.Logs.Find(p.name, p.index)
}

// leaderHints adds the current leader to a partition's error, which saves the client a Metadata request (KIP-951).
type leaderHints struct {
	c       *conn
	brokers []kmsg.MetadataResponseBroker // the leaders named so far
}

// leader returns a partition's leader and leader epoch. Each is -1 if the broker does not know it.
func (h *leaderHints) leader(topic topicRef, index int32, refusal kerr.Code) (id, epoch int32) {
	m := h.c.server.backend.Metadata
	img := m.Image()
	if topic.name == "" {
		topic.name = apimsg.TopicName(img, topic.id)
	}
	p := img.Partition(topic.name, index)
	if p == nil || p.Version < 0 {
		return -1, -1
	}
	id = img.Leader(p)
	if id == m.Self() && refusal == kerr.NotLeaderOrFollower { // the image lags, and the client would retry here without a pause
		return -1, -1
	}
	if img.Brokers[id] == nil {
		return -1, p.State.LeaderEpoch
	}
	b, ok := brokerFor(img.Brokers[id], h.c.listener)
	if ok && !slices.ContainsFunc(h.brokers, func(b kmsg.MetadataResponseBroker) bool { return b.NodeID == id }) {
		h.brokers = append(h.brokers, b)
	}
	return id, p.State.LeaderEpoch
}
