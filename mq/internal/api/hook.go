package api

import (
	"bytes"
	"context"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// isIdleTraffic reports whether a request is one that idle brokers and clients keep sending, and that needs no timer.
func isIdleTraffic(req kmsg.Request) bool {
	switch req := req.(type) {
	case *kmsg.FetchRequest, *kmsg.MetadataRequest, *kmsg.ListOffsetsRequest, *kmsg.HeartbeatRequest:
		return true
	case *kmsg.WriteShareGroupStateRequest: // sweepers read with it; a write ends idle mode by its append
		return true
	case *kmsg.ConsumerGroupHeartbeatRequest:
		unchanged := req.SubscribedTopicNames == nil && req.SubscribedTopicRegex == nil && req.Topics == nil
		return req.MemberEpoch > 0 && unchanged
	case *kmsg.ShareGroupHeartbeatRequest:
		return req.MemberEpoch > 0 // our receivers repeat their subscription in each
	case *kmsg.ShareFetchRequest:
		return req.ShareSessionEpoch > 0 && len(req.Topics) == 0
	case *relay.Request:
		return len(req.Ops) == 0
	}
	return false
}

// startHooked is start for a server with a test's hook.
func (r *reader) startHooked(cl *call, body []byte) error {
	r.noteFetch(nil, nil)
	fromBroker := func() bool { return r.host != "localhost" && isBrokerID(cl.clientID) }
	if cl.key == keyBackup || !cl.api.serves(cl.version) || fromBroker() {
		return r.start(cl, body)
	}
	fetches := cl.key == kmsg.Fetch || cl.key == kmsg.ShareFetch
	if fetches {
		r.noteFetch(cl, nil) // first, so that a fault which comes now either sees the request or ends its wait
	}
	if taken, err := r.intercept(cl, body); taken {
		return err
	}
	err := r.start(cl, body)
	if fetches && err == nil {
		r.noteFetch(cl, r.waiting)
	}
	return err
}

func (c *conn) noteFetch(cl *call, waiting longPoll) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.hookedFetch = cl
	c.mu.hookedWait = waiting
}

// endFetches makes the clients' fetches respond with what there is. It returns when they have, or when ctx ends.
func (s *Server) endFetches(ctx context.Context) {
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.mu.conns))
	s.mu.Unlock()
	for _, c := range conns {
		c.mu.Lock()
		cl := c.mu.hookedFetch
		c.mu.Unlock()
		for cl != nil && c.cutFetch(cl) && retry.Sleep(ctx, time.Millisecond) == nil {
		}
	}
}

// cutFetch cuts a fetch short, and reports whether its response is still to be made.
func (c *conn) cutFetch(cl *call) (pending bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pending = c.mu.hookedFetch == cl && !cl.done && !c.mu.closed
	if pending && c.mu.hookedWait != nil {
		c.mu.hookedWait.endWait()
	}
	return pending
}

// intercept shows a client's request to the test's hook, and reports whether that has dealt with it.
func (r *reader) intercept(cl *call, body []byte) (taken bool, err error) {
	hook := r.server.cfg.Hook
	if !hook.Watching() {
		return false, nil
	}
	if cl.fastDecoded {
		body = cl.req.AppendTo(nil)
	}

	req := requestFor(cl.key)
	req.SetVersion(cl.version)
	if wire.Decode(req, slices.Clone(body)) != nil {
		return false, nil // the ordinary path reports it
	}
	if cl.key == keyRelay && isIdleTraffic(req) {
		return false, nil
	}
	if fetch, ok := req.(*kmsg.FetchRequest); ok {
		r.addSessionPartitions(fetch)
	}

	img := r.server.backend.Metadata.Image()
	intercept.NameTopics(req, func(id [16]byte) string { return apimsg.TopicName(img, id) })
	respond := hook.Intercept(&intercept.Request{
		Broker: r.server.backend.Metadata.Self(), ClientID: cl.clientID, Host: r.host, Body: req,
		TopicID: func(name string) [16]byte {
			id, _, _ := img.Topic(name)
			return id
		},
	})
	if respond == nil {
		return false, nil
	}

	r.noteFetch(nil, nil)
	ctx, cancel := context.WithCancel(r.server.ctx)
	defer cancel()
	if !r.awaitSent(cancel) {
		return true, net.ErrClosed
	}
	resp := respond(ctx, func(req kmsg.Request) kmsg.Response {
		var resp kmsg.Response
		if err == nil {
			resp, err = r.serveCaptured(ctx, cl, req)
		}
		return resp
	})

	if resp == nil || r.enqueue(cl) != nil {
		return true, net.ErrClosed
	}
	if intercept.Unanswered(req) {
		cl.replyNothing()
	} else {
		cl.reply(resp)
	}
	return true, err
}

// awaitSent waits until the responses to all earlier requests are written. It returns false if the connection ends
// first; if it ends later, interrupt is called.
func (r *reader) awaitSent(interrupt func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for !r.mu.closed && (len(r.mu.queue) > 0 || r.mu.writing) {
		r.queueShrunk.Wait()
	}
	r.mu.interrupt = interrupt
	return !r.mu.closed && !r.mu.draining
}

func (c *conn) interruptLocked() {
	if c.mu.interrupt != nil {
		c.mu.interrupt()
	}
}

// serveCaptured serves req in place of a call's own request, and returns the response instead of sending it. An error
// ends the connection, after the response if there is one.
func (r *reader) serveCaptured(ctx context.Context, outer *call, req kmsg.Request) (kmsg.Response, error) {
	cl := &call{
		conn: r.conn, api: outer.api, key: outer.key, version: outer.version, clientID: outer.clientID, flexible: outer.flexible,
		statsIndex: outer.statsIndex, req: requestFor(outer.key), inline: true, captured: make(chan []byte, 1),
	}
	cl.req.SetVersion(cl.version)
	req.SetVersion(cl.version)
	captured := cl.captured
	resp := req.ResponseKind()

	var err error
	if cl.key == kmsg.ApiVersions {
		err = cl.apiVersions(req.AppendTo(nil))
	} else {
		err = r.serve(cl, req.AppendTo(nil))
	}
	if cl.key == keyRelay { // it doubles as a poll, which the client's next request cannot cut short now
		r.endLongPoll()
	}
	if err != nil && len(captured) == 0 {
		return nil, err
	}

	select {
	case <-ctx.Done():
		return nil, net.ErrClosed
	case frame := <-captured:
		if len(frame) == 0 {
			return resp, err
		}
		header := 8
		if outer.flexible && outer.key != kmsg.ApiVersions {
			header++
		}
		if err := wire.Decode(resp, frame[header:]); err != nil {
			return nil, err
		}
		return resp, err
	}
}

// capture hands the call's response to serveCaptured.
func (cl *call) capture() {
	var frame bytes.Buffer
	if cl.writeTo(&frame) != nil {
		cl.conn.close() // a segment has gone, as it may before any write
	}
	cl.release()
	cl.captured <- frame.Bytes()
}

// addSessionPartitions adds to an incremental fetch the partitions that it asks for without naming them. The request
// means the same afterwards.
func (r *reader) addSessionPartitions(req *kmsg.FetchRequest) {
	f := r.consumerSession
	if f == nil || f.id != req.SessionID || req.SessionEpoch <= epochNewSession {
		return
	}
	defer r.beginFetch().finish() // the lock protects f.parts
	named, topics := map[partitionRef]bool{}, map[topicRef]int{}
	for i, t := range slices.Backward(req.Topics) {
		topics[topicRef{t.Topic, t.TopicID}] = i
		for _, p := range t.Partitions {
			named[partitionRef{topicRef{t.Topic, t.TopicID}, p.Partition}] = true
		}
	}

	for _, t := range req.ForgottenTopics {
		for _, index := range t.Partitions {
			named[partitionRef{topicRef{t.Topic, t.TopicID}, index}] = true
		}
	}
	for _, part := range f.parts {
		if named[part.partitionRef] {
			continue
		}
		i, ok := topics[part.topicRef]
		if !ok {
			topics[part.topicRef] = len(req.Topics)
			i = len(req.Topics)
			req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: part.name, TopicID: part.id})
		}
		p, read := kmsg.NewFetchRequestTopicPartition(), &part.read
		p.Partition = part.index
		p.FetchOffset = read.Offset
		p.PartitionMaxBytes = int32(read.MaxBytes)
		p.CurrentLeaderEpoch = read.CurrentEpoch
		p.LastFetchedEpoch = read.LastEpoch
		p.LogStartOffset = read.LogStart
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
}
