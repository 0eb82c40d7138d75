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
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Package mqtest injects faults through Config.Hook, which sees each request of a client. The hook either leaves the
// request alone, or takes it over and makes the response. To do that it may have the broker serve any request of the
// same API, whose response is then captured instead of sent.
//
// A fetch that already waits would miss a new fault. So each connection tracks its current fetch, and the hook can end
// all waits through cutFetches. The clients then fetch again.

// isWatched reports whether a hook wants to see requests at the moment.
func (s *Server) isWatched() bool { return s.cfg.Hook != nil && s.cfg.Hook.Watching() }

// startHooked replaces reader.start on a server with a hook.
func (r *reader) startHooked(cl *call, body []byte) error {
	r.untrackFetch()
	// The hook sees no backups, no unsupported versions, and no requests between brokers. A broker is known by its
	// client id, except on "localhost": on an in-memory network the test's clients connect from that host.
	fromBroker := func() bool { return r.host != "localhost" && isBrokerID(cl.clientID) }
	if cl.key == keyBackup || !cl.api.serves(cl.version) || fromBroker() {
		return r.start(cl, body)
	}
	fetches := cl.key == kmsg.Fetch || cl.key == kmsg.ShareFetch
	if fetches {
		r.trackFetch(cl, nil) // before intercept, so that a new fault either sees the request or ends its wait
	}
	if taken, err := r.intercept(cl, body); taken {
		return err
	}
	if err := r.start(cl, body); err != nil {
		return err
	}
	if fetches {
		r.trackFetch(cl, r.waiting) // again, now with the wait that start may have begun
	}
	return nil
}

func (c *conn) untrackFetch() { c.trackFetch(nil, nil) }

// trackFetch records the connection's current fetch for cutFetches. waiting is nil until the fetch begins to wait.
func (c *conn) trackFetch(cl *call, waiting longPoll) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.hookedFetch = cl
	c.mu.hookedWait = waiting
}

// cutFetches makes the clients' waiting fetches respond now. It returns when they have responded, or when ctx ends.
func (s *Server) cutFetches(ctx context.Context) {
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.mu.conns))
	s.mu.Unlock()
	for _, c := range conns {
		c.mu.Lock()
		cl := c.mu.hookedFetch
		c.mu.Unlock()
		for cl != nil { // repeated, because a fetch that has not begun to wait cannot be cut yet
			if pending := c.cutFetch(cl); !pending {
				break
			}
			if retry.Sleep(ctx, time.Millisecond) != nil {
				break
			}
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

// intercept shows a copy of a client's request to the hook, and reports whether the hook has taken the request over.
func (r *reader) intercept(cl *call, body []byte) (taken bool, err error) {
	hook := r.server.cfg.Hook
	if !hook.Watching() {
		return false, nil
	}
	if cl.fastDecoded { // already decoded into the reader's memory, which the next request overwrites
		body = cl.req.AppendTo(nil)
	}

	req := requestFor(cl.key)
	req.SetVersion(cl.version)
	if wire.Decode(req, slices.Clone(body)) != nil {
		return false, nil // the ordinary path reports it
	}
	if cl.key == keyRelay && isIdleTraffic(req) { // an idle mq.Relay keeps sending these
		return false, nil
	}
	if isRenewal(req) { // renewMembers refuses it, and the hook sees the heartbeats that follow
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
	return true, r.respondByHook(cl, req, respond)
}

// respondByHook sends the response that the hook makes for req. After an error the connection must end.
func (r *reader) respondByHook(cl *call, req kmsg.Request, respond func(context.Context, intercept.Serve) kmsg.Response) error {
	r.untrackFetch()
	ctx, cancel := context.WithCancel(r.server.ctx)
	defer cancel()
	if !r.awaitSent(cancel) { // the hook may block or close the connection, which must not affect earlier requests
		return net.ErrClosed
	}

	var serveErr error
	resp := respond(ctx, func(req kmsg.Request) (served kmsg.Response) {
		if serveErr != nil {
			return nil
		}
		served, serveErr = r.serveCaptured(ctx, cl, req)
		return served
	})

	if resp == nil { // the hook wants the connection closed
		return net.ErrClosed
	}
	if err := r.enqueue(cl); err != nil {
		return err
	}
	if intercept.Unanswered(req) {
		cl.replyNothing()
	} else {
		cl.reply(resp)
	}
	return serveErr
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

// interruptLocked cancels the context of a hook that is making a response. Closing or draining the connection calls it.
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

	var serveErr error
	if cl.key == kmsg.ApiVersions { // as in reader.start, but without a place in the queue of responses
		serveErr = cl.apiVersions(req.AppendTo(nil))
	} else {
		serveErr = r.serve(cl, req.AppendTo(nil))
	}
	if cl.key == keyRelay { // a relay request is also a long poll, and no next request is read that could end it
		r.endLongPoll()
	}
	if responded := len(captured) > 0; serveErr != nil && !responded {
		return nil, serveErr
	}

	select {
	case <-ctx.Done():
		return nil, net.ErrClosed
	case frame := <-captured:
		if len(frame) == 0 { // a Produce with acks=0
			return resp, serveErr
		}
		header := 4 + 4 // the size and the correlation id
		if outer.flexible && outer.key != kmsg.ApiVersions {
			header++ // the count of tagged fields
		}
		if err := wire.Decode(resp, frame[header:]); err != nil {
			return nil, err
		}
		return resp, serveErr
	}
}

// capture hands the call's response to serveCaptured.
func (cl *call) capture() {
	var frame bytes.Buffer
	if cl.writeTo(&frame) != nil {
		cl.conn.close() // the segment of a file region has been deleted
	}
	cl.release()
	cl.captured <- frame.Bytes()
}

// addSessionPartitions adds the other partitions of the fetch session to an incremental fetch, so that the hook sees
// all that the client reads. The request means the same afterwards.
func (r *reader) addSessionPartitions(req *kmsg.FetchRequest) {
	session := r.consumerSession
	if session == nil || session.id != req.SessionID || req.SessionEpoch <= epochNewSession {
		return
	}
	op := r.beginFetch() // its lock protects session.parts
	defer op.finish()
	named := map[partitionRef]bool{}
	topics := map[topicRef]int{} // each topic's first index in req.Topics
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
	for _, part := range session.parts {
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
