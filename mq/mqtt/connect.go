package mqtt

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

const (
	// connectBytesMax bounds the first packet, which comes from a client that has not logged in.
	connectBytesMax = 128 << 10
	// clientIDBytesMax bounds a client id, which each of its records repeats.
	clientIDBytesMax = 1024
)

// limitExpiry lowers a session expiry interval to the configured limit.
func (c *Config) limitExpiry(seconds uint32) uint32 {
	return uint32(min(int64(seconds), int64(c.SessionExpiryMax/time.Second)))
}

// connect reads a new connection's CONNECT, and responds to it. It returns the function that serves the client, or nil
// if it has closed the connection.
func (g *Gateway) connect(guest *gateway.Guest) (run func()) {
	socket := guest.Socket
	c := &conn{socket: socket, changed: make(chan struct{}, 1)}
	c.nowait, _ = nowait.New(socket)
	c.reader = packet.Reader{Source: socket, SizeMax: min(connectBytesMax, g.cfg.PacketBytesMax)}
	c.limits.PacketBytesMax = packet.SizeMax
	p, err := g.login(c, guest)
	if !guest.Finish() && err == nil {
		err = net.ErrClosed
	}
	ctx, cancel := context.WithTimeout(g.server.Open(), stepTimeout)
	defer cancel()
	if err == nil {
		if c.b, err = g.backends.Await(ctx); err != nil {
			err = refusal(packet.ServerUnavailable, "the gateway is not connected to its cluster")
		}
	}
	if err != nil {
		defer guest.Leave()
		g.refuse(c, err)
		return nil
	}
	guest.Leave()
	c.lock = c.b.store.newLock(znodeName(c.info.ID))
	if g.cfg.Authenticate != nil {
		c.lock.owner = znodeName(c.info.User)
	}
	c.ctx, c.cancel = context.WithCancelCause(c.b.ctx)
	if err := c.b.add(c); err != nil {
		g.refuse(c, c.failure(err))
		c.cancel(err)
		return nil
	}
	if err := c.open(p); err != nil {
		g.refuse(c, c.failure(err))
		c.cancel(err)
		_ = c.lock.release(c.b.ctx) // fails only with the backend, whose locks end with it
		c.b.remove(c)
		return nil
	}
	g.counts.connections.Add(1)
	return c.run
}

// refuse closes a connection that has no session, after a CONNACK if the error is one for the client.
func (g *Gateway) refuse(c *conn, err error) {
	defer gateway.HangUp(c.socket)
	e, ok := errors.AsType[*packet.Error](err)
	if !ok {
		g.log.Debug("an MQTT connection has ended before its login", "address", c.info.Address, "err", err)
		return
	}
	g.counts.refusedConnections.Add(1)
	g.log.Info("the MQTT gateway refuses a client", "client", c.info.ID, "user", fmt.Sprintf("%.256s", c.info.User), "address", c.info.Address, "reason", err)
	p := &packet.Connack{Code: e.Code}
	switch e.Code {
	case packet.ServerBusy, packet.ServerShuttingDown, packet.SessionTakenOver:
		p.Code = packet.ServerUnavailable
	case packet.MalformedPacket, packet.ProtocolError, packet.PacketTooLarge, packet.TopicNameInvalid:
		if c.reader.Version != packet.V5 { // earlier versions have no code for these
			return
		}
	}
	c.limits.Version = c.reader.Version
	_ = c.socket.SetWriteDeadline(time.Now().Add(gateway.FarewellTimeout))
	_, _ = c.socket.Write(appendExplained(p, &p.Properties, e.Text, c.limits)) // the client may have gone
}

// login reads the CONNECT and decides whether the client may connect.
func (g *Gateway) login(c *conn, guest *gateway.Guest) (*packet.Connect, error) {
	from, err := guest.Origin()
	if gateway.IsRefusedTLS(err) {
		g.counts.refusedConnections.Add(1)
	}
	if err != nil {
		g.log.Info("the TLS handshake of an MQTT client has failed", "address", from.Address, "err", err)
		return nil, err
	}
	c.info = ClientInfo{Address: from.Address, Gateway: g.name, Since: time.Now()}
	first, err := c.reader.Read()
	if err != nil {
		return nil, err
	}
	guest.Spoke()
	p := first.(*packet.Connect) // the reader takes no other
	props := &p.Properties
	c.keepAlive = time.Duration(p.KeepAlive) * time.Second
	if limit := g.cfg.KeepAliveMax.Truncate(time.Second); limit > 0 && p.Version == packet.V5 {
		c.keepAlive = min(cmp.Or(c.keepAlive, limit), limit)
	}
	c.limits = session.Limits{
		Version: p.Version, Window: min(int(cmp.Or(props.ReceiveMaximum, math.MaxUint16)), g.cfg.InFlightMax),
		PacketBytesMax: int(min(cmp.Or(props.MaximumPacketSize, packet.SizeMax), packet.SizeMax)), AliasesMax: int(props.TopicAliasMaximum),
	}
	switch {
	case !g.cfg.endpoint().Admits(from):
		return nil, refusal(packet.NotAuthorized, "a client on another machine needs TLS and a login, unless the gateway has AllowInsecure")
	case len(p.ClientID) > clientIDBytesMax:
		return nil, refusal(packet.ClientIdentifierNotValid, "the client id has more than %d bytes", clientIDBytesMax)
	case props.AuthMethod != "":
		return nil, refusal(packet.BadAuthenticationMethod, "the gateway has no enhanced authentication")
	}
	c.info.ID, c.info.User, c.info.Version = p.ClientID, p.Username.Value, int(p.Version)
	if p.ClientID == "" {
		c.info.ID = rand.Text()[:23] // the length that every server must take
	}
	c.sender, c.bridge = []byte(c.info.ID), p.Bridge
	if g.cfg.Authenticate != nil {
		login := Login{ClientID: c.info.ID, User: c.info.User, Password: p.Password, TLS: from.TLS, Address: from.Address}
		if err := g.cfg.Authenticate(guest.Context, &login); err != nil {
			return nil, errors.Join(refusal(packet.NotAuthorized, "the login is refused"), err)
		}
		c.info.User = login.User
	}
	if p.Will != nil && isBridgeState(p.Will.Topic) {
		p.Will = nil
	}
	if p.Will != nil && !g.cfg.allows(&c.info, Publish, p.Will.Topic) {
		return nil, refusal(packet.NotAuthorized, "the client may not publish its will")
	}
	return p, nil
}

// open takes the client id, resumes or begins the session, and sends the CONNACK. After an error the caller releases
// the lock.
func (c *conn) open(p *packet.Connect) error {
	b := c.b
	ctx, cancel := context.WithTimeout(c.ctx, stepTimeout)
	defer cancel()
	expiry := p.Properties.SessionExpiry.Value
	if p.Version != packet.V5 && !p.CleanStart {
		expiry = math.MaxUint32
	}
	will, err := c.checkWill(p.Will)
	if err != nil {
		return err
	}
	state, present, err := c.takeSession(ctx, p.CleanStart, expiry > 0 || will != nil)
	if err != nil {
		return err
	}
	messages, err := b.readSent(ctx, state.Sent)
	if err != nil {
		return err
	}
	var from session.Offsets
	if slices.ContainsFunc(state.Subscriptions, func(sub session.Subscription) bool { return !isShared(sub.Filter) }) {
		from, c.place.absent = b.feed.locate(ctx, state.Next)
	}
	if state.Cluster != "" && state.Cluster != b.clusterID { // since the backup the client may have used the ids again
		state.Received = nil
	}
	s := session.Resume(state, messages, c.limits)
	subs, shareIDs := s.Subscriptions(), map[*session.Subscription]string{}
	for _, sub := range subs {
		if isShared(sub.Filter) {
			if shareIDs[sub], err = b.joinShare(ctx, c.lock, sub.Filter); err != nil {
				return err
			}
		}
	}
	state.Owner, state.Expiry, state.Will, state.Left = c.lock.owner, b.cfg.limitExpiry(expiry), will, 0
	if present || expiry > 0 || will != nil {
		if err := c.lock.save(ctx, state); err != nil {
			return err
		}
	}
	s.Reply(c.connack(p, present, state.Expiry))
	if err := c.accept(s, state, from); err != nil {
		return err
	}
	for sub, id := range shareIDs {
		if _, plain := filter.SplitShared(sub.Filter); c.may(Subscribe, plain) { // or it would drop the others' messages
			c.attach(id, sub)
		}
	}
	return nil
}

// checkWill returns the stored form of a will, or refuses one that could not be sent.
func (c *conn) checkWill(w *packet.Will) (*session.Will, error) {
	if w == nil {
		return nil, nil
	}
	will := willOf(w, c.info)
	r, retain, err := c.b.willRecord(will, c.info.ID)
	switch {
	case err != nil:
	case recordSize(r) > c.b.packetBytesMax+recordExtraBytes/2:
		err = refusal(packet.PacketTooLarge, "the will is too large for its topic")
	case retain:
		err = c.b.retained.checkRoom(r)
	}
	return will, err
}

// takeSession takes the lock, and returns the session to resume, or a new one. stored says whether the new one will be.
func (c *conn) takeSession(ctx context.Context, clean, stored bool) (_ *session.State, present bool, _ error) {
	if c.lock.owner != "" { // another user must not hold the lock even briefly, which would keep the owner out
		if state, _ := c.b.store.session(ctx, c.lock.name); state != nil { // an error comes again below
			if err := c.lock.checkOwner(state.Owner); err != nil {
				return nil, false, err
			}
		}
	}
	if err := c.lock.take(ctx, c.info); err != nil {
		return nil, false, err
	}
	state, err := c.lock.load(ctx)
	known := c.lock.stored
	if clean && errors.Is(err, errUnreadable) {
		err = c.lock.deleteSession(ctx)
	} else if state != nil {
		if err = c.lock.checkOwner(state.Owner); err == nil {
			present, err = c.b.settle(ctx, c.lock, state, clean)
		}
	}
	if err != nil || present {
		return state, present, err
	}
	if stored && !known {
		count, err := c.b.store.Count(ctx, sessionsDir)
		if err != nil {
			return nil, false, err
		}
		if count >= c.b.cfg.SessionsMax {
			return nil, false, refusal(packet.QuotaExceeded, "%d sessions are stored, which is SessionsMax", count)
		}
	}
	return &session.State{ClientID: c.info.ID, Saved: c.b.dates.later()}, false, nil
}

func (c *conn) connack(p *packet.Connect, present bool, expiry uint32) *packet.Connack {
	ack := &packet.Connack{SessionPresent: present, Properties: packet.Properties{
		ReceiveMaximum: receiveMax, TopicAliasMaximum: aliasesMax, MaximumPacketSize: uint32(c.b.packetBytesMax),
	}}
	if p.ClientID == "" {
		ack.Properties.AssignedClientID = c.info.ID
	}
	if seconds := uint16(c.keepAlive / time.Second); seconds != p.KeepAlive {
		ack.Properties.ServerKeepAlive = packet.Some(seconds)
	}
	if expiry != p.Properties.SessionExpiry.Value {
		ack.Properties.SessionExpiry = packet.Some(expiry)
	}
	return ack
}

// accept gives the connection its session, and starts the output. From then on only run ends the connection.
func (c *conn) accept(s *session.Session, state *session.State, from session.Offsets) error {
	f := c.b.feed
	f.mu.Lock() // no snapshot may see the session without its place
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.stopped {
		return context.Cause(c.ctx)
	}
	c.durable, c.reader.SizeMax = state.Expiry > 0, c.b.packetBytesMax
	c.mu.s, c.mu.expiry, c.mu.will, c.mu.saved = s, state.Expiry, state.Will, time.Now()
	s.RetainedHeld = !c.b.retained.loaded.Load()
	f.joinLocked(c, s.Subscriptions(), from)
	c.flushLocked()
	return nil
}

// readSent returns the messages whose PUBLISH must be repeated, as far as their logs still have them.
func (b *backend) readSent(ctx context.Context, sent []session.Sent) (map[session.Position]*session.Message, error) {
	topics := map[string]string{b.retained.log: b.cfg.retainedTopic()}
	for topic, log := range b.feed.logs {
		topics[log] = topic
	}
	wanted := map[session.Position][]int64{} // by the position of offset 0
	for _, s := range sent {
		if _, known := topics[s.Log]; !known { // only other gateways have a route to the topic, or it has gone
			topic := topicOf(s.Log)
			info, err := b.kafka.DescribeTopic(ctx, topic)
			if gateway.Ignore(err, mq.ErrUnknownTopicOrPartition, mq.ErrTopicAuthorizationFailed) != nil {
				return nil, err
			}
			topics[s.Log] = ""
			if err == nil && logName(info) == s.Log {
				topics[s.Log] = topic
			}
		}
		if !s.Released && topics[s.Log] != "" {
			partition := session.Position{Log: s.Log, Partition: s.Partition}
			wanted[partition] = append(wanted[partition], s.Offset)
		}
	}
	if len(wanted) == 0 {
		return nil, nil
	}
	feedEnds := b.feed.ends.find()
	for at := range wanted { // before the turn, which other sessions need
		if endIn(feedEnds, at.Log, at.Partition) == math.MaxInt64 {
			b.awaitLeader(ctx, topics[at.Log], at.Partition)
		}
	}
	select {
	case b.resuming <- struct{}{}:
		defer func() { <-b.resuming }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	found := map[session.Position]*session.Message{}
	for at, offsets := range wanted {
		ends := feedEnds
		if at.Log == b.retained.log {
			ends = b.retained.ends.find()
		}
		last := session.Position{Log: at.Log, Partition: at.Partition, Offset: slices.Max(offsets)}
		if end := endIn(ends, at.Log, at.Partition); end <= last.Offset && b.hasLost(ctx, last) {
			offsets = slices.DeleteFunc(offsets, func(offset int64) bool { return offset >= end })
		}
		slices.Sort(offsets)
		err := b.readAt(ctx, mq.TopicPartition{Topic: topics[at.Log], Partition: at.Partition}, slices.Compact(offsets), func(r *mq.Record) {
			name := nameOf(r)
			if at.Log == b.retained.log {
				name = retainedName(string(r.Key))
			}
			m := messageOf(at.Log, name, r, &b.dates)
			found[m.Position] = m
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// awaitLeader waits while a partition is known to have no leader, or until ctx ends.
func (b *backend) awaitLeader(ctx context.Context, topic string, partition int32) {
	for attempts := 1; ; attempts++ {
		info, _ := b.kafka.DescribeTopic(ctx, topic) // after an error it has no partitions
		leaderless := slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool { return p.Partition == partition && p.Leader < 0 })
		if !leaderless || retry.Sleep(ctx, gateway.Backoff.Delay(attempts)) != nil {
			return
		}
	}
}

// readAt passes the records at the sorted offsets to take, except those that the partition no longer has.
func (b *backend) readAt(ctx context.Context, tp mq.TopicPartition, offsets []int64, take func(*mq.Record)) error {
	if len(offsets) == 0 {
		return nil
	}
	consumer, err := b.consumer(map[mq.TopicPartition]int64{tp: offsets[0]})
	if err != nil {
		return err
	}
	defer consumer.Close()
	pass := func(next int64) {
		i, _ := slices.BinarySearch(offsets, next)
		offsets = offsets[i:]
	}
	for len(offsets) > 0 && ctx.Err() == nil {
		b.readFor(ctx, positionPoll, consumer, func(r *mq.Record) bool {
			if _, wanted := slices.BinarySearch(offsets, r.Offset); wanted {
				take(r)
			}
			pass(r.Offset + 1)
			return len(offsets) > 0 && offsets[0]-r.Offset < replaySlack
		})
		at, _ := consumer.Position(tp) // negative with an error
		pass(at)
		if len(offsets) > 0 && at >= 0 && offsets[0]-at >= replaySlack-1 {
			_ = consumer.Seek(tp, offsets[0]) // it has the partition
		}
	}
	return ctx.Err()
}
