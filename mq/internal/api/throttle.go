package api

import (
	"encoding/binary"
	"errors"
	"hash/maphash"
	"maps"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/tokenbucket"
	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
)

// This file enforces quotas. A client over its quota gets its response at once, with a throttle time. For that pause
// its connection is muted: the server does not read it (KIP-219). A call is charged in four steps, the first three on
// the goroutine that reads the connection:
//
//  1. startMeter charges the produced bytes, and applies the pause that the time of earlier requests has earned.
//  2. admit charges the partitions to be created or deleted, and limits the size of a fetch.
//  3. chargeHandlerTime charges the time that the request has taken.
//  4. chargeResponse charges the fetched bytes.
//
// New connections have quotas too: see meterAccept and meterConnection at the end.

const (
	// bucketsMax bounds the quota buckets, since clients choose their own ids. Further clients share a bucket.
	bucketsMax = 100_000
	// briefPause is the longest pause for the request time quota, and before a new connection is served.
	briefPause = time.Second
	pauseMax   = math.MaxInt32 * time.Millisecond
	// sharedRequestRate is how many share requests a second a throttled client may send on a connection that carries
	// many share sessions (shared.go).
	sharedRequestRate = 256
)

// meter has a token bucket for each quota that is in use. A bucket can go into debt, which a pause pays off.
type meter struct {
	began  time.Time
	seed   maphash.Seed
	window time.Duration

	mu      sync.Mutex
	buckets map[bucketKey]tokenbucket.Bucket
}

type bucketKey struct {
	kind    quota.Kind
	sharers uint64 // a hash of the user, client id or address that has the quota; a client id may have 32 KiB
}

// now returns the buckets' clock, in seconds.
func (m *meter) now() float64 { return time.Since(m.began).Seconds() }

// use charges an amount to the bucket of sharers, which refills by limit a second, and returns the pause that is due.
// An amount of 0 only asks for the pause.
func (m *meter) use(kind quota.Kind, sharers quota.Entity, amount, limit float64) time.Duration {
	key := bucketKey{kind, maphash.Comparable(m.seed, sharers)}
	now := m.now()
	m.mu.Lock()
	defer m.mu.Unlock()
	b, known := m.buckets[key]
	if !known && len(m.buckets) >= bucketsMax {
		key.sharers = math.Float64bits(limit) // all further clients with this limit share one bucket
		b = m.buckets[key]
	}
	seconds := b.Use(now, amount, limit, m.window.Seconds())
	m.buckets[key] = b
	return time.Duration(min(seconds, pauseMax.Seconds()) * float64(time.Second))
}

// sweep forgets the buckets that are full again.
func (m *meter) sweep() {
	now := m.now()
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.buckets, func(_ bucketKey, b tokenbucket.Bucket) bool { return b.Full(now) })
}

// quotas returns the cluster's quotas, or nil if it has none.
func (s *Server) quotas() *quota.Table {
	if s.backend.Security == nil {
		return nil
	}
	return s.backend.Metadata.Image().Quotas
}

// metered is the quota accounting of one call.
type metered struct {
	c            *conn
	table        *quota.Table
	user, client string
	began        time.Time
	requestPause time.Duration // the longest pause that a quota demands for the request, without its response
	// sessionPausedUntil is where chargeResponse stores the end of a share session's pause, as the server's
	// uptime. It is set only for a ShareFetch that opens its session or gets records.
	sessionPausedUntil *atomic.Int64
}

// startMeter counts a request and its bytes. It returns nil for brokers' requests: throttling those harms every client.
func (cl *call) startMeter(table *quota.Table, bytes int) *metered {
	fromBroker := amongBrokers(cl.req) && cl.access.CanCluster(acl.ClusterAction)
	// A forwarded request comes from a broker too, in an Envelope.
	if cl.forwarded != nil || fromBroker {
		return nil
	}
	m := &metered{c: cl.conn, table: table, user: strings.TrimPrefix(cl.conn.client.Principal, acl.UserPrefix), client: cl.clientID, began: time.Now()}
	m.requestPause = min(m.pauseOwed(quota.Request), briefPause)
	if cl.key == kmsg.Produce || cl.key == keyRelay { // a relay request both sends and fetches unstored messages
		m.requestPause = max(m.requestPause, m.charge(quota.Produce, float64(bytes)))
	}
	c := cl.conn
	carriesManySessions := cl.session != nil
	if carriesManySessions && m.requestPause > 0 {
		// The whole pause would stop all its share sessions, so the connection is only slowed down.
		const requests, burstSeconds = 1, 1
		seconds := c.overQuota.Use(c.server.meter.now(), requests, sharedRequestRate, burstSeconds)
		c.mute(min(m.requestPause, time.Duration(seconds*float64(time.Second))))
	} else {
		c.mute(m.requestPause)
	}
	return m
}

// amongBrokers reports whether a request is one that brokers send each other.
func amongBrokers(req kmsg.Request) bool {
	switch r := req.(type) {
	case *kmsg.FetchRequest:
		return apimsg.IsFollower(r)
	case *kmsg.AddPartitionsToTxnRequest:
		return r.Version >= apimsg.BrokersJoinVersion
	}
	key := kmsg.Key(req.Key())
	return key == kmsg.WriteTxnMarkers || apis.Get()[key].hidden // the APIs that only brokers use are not advertised
}

func (m *metered) charge(kind quota.Kind, amount float64) time.Duration {
	limit, sharers, ok := m.table.Find(kind, m.user, m.client)
	if !ok {
		return 0
	}
	return m.c.server.meter.use(kind, sharers, amount, limit)
}

// pauseOwed returns the pause that the client's earlier requests have earned under a quota.
func (m *metered) pauseOwed(kind quota.Kind) time.Duration { return m.charge(kind, 0) }

// admit counts and limits what an authorized request asks for. It returns false if it has responded itself.
func (m *metered) admit(cl *call) bool {
	if n := mutations(cl); n > 0 {
		m.requestPause = max(m.requestPause, m.charge(quota.Mutation, float64(n)))
		m.c.mute(m.requestPause)
	}
	limit, _, ok := m.table.Find(quota.Fetch, m.user, m.client)
	if !ok {
		return true
	}

	// A response gets at most one second's quota, so that pauses are short. A client in debt gets no records in a new
	// session (epoch 0) or without one (-1), or it could evade its pause by reconnecting.
	bytesMax := int32(min(max(limit, 1), math.MaxInt32))
	switch req := cl.req.(type) {
	case *kmsg.FetchRequest:
		if req.SessionEpoch <= epochNewSession && m.pauseOwed(quota.Fetch) > briefPause {
			cl.reply(response[*kmsg.FetchResponse](cl))
			return false
		}
		if req.MaxBytes <= 0 || req.MaxBytes > bytesMax {
			req.MaxBytes = bytesMax
			req.MinBytes = min(req.MinBytes, bytesMax/2+1) // the fetch must not wait for more than it may get
		}
	case *kmsg.ShareFetchRequest:
		req.MaxBytes = min(req.MaxBytes, bytesMax)
		if req.ShareSessionEpoch == backend.ShareOpen && m.pauseOwed(quota.Fetch) > briefPause {
			req.MaxRecords = 0
		}
	}
	return true
}

// mutations returns how many partitions a request would create or delete. A topic of the default size counts as one.
// Topics that will be refused, as existing, missing or too large, count as nothing.
func mutations(cl *call) (n int) {
	partitionsOf := func(name string) int {
		_, partitions, _ := cl.conn.server.backend.Metadata.Image().Topic(name)
		return partitions
	}
	switch req := cl.req.(type) {
	case *kmsg.CreateTopicsRequest:
		for _, t := range req.Topics {
			if !req.ValidateOnly && partitionsOf(t.Topic) == 0 && t.NumPartitions <= createPartitionsMax {
				n += max(int(t.NumPartitions), len(t.ReplicaAssignment), 1)
			}
		}
	case *kmsg.CreatePartitionsRequest:
		for _, t := range req.Topics {
			if !req.ValidateOnly && partitionsOf(t.Topic) > 0 && t.Count <= createPartitionsMax {
				n += max(int(t.Count)-partitionsOf(t.Topic), 0)
			}
		}
	case *kmsg.DeleteTopicsRequest:
		for _, name := range req.TopicNames {
			n += partitionsOf(name)
		}
		for _, t := range req.Topics {
			// The request gives either the name or the id, and the other finds no topic.
			n += max(partitionsOf(apimsg.Text(t.Topic)), partitionsOf(apimsg.TopicName(cl.conn.server.backend.Metadata.Image(), t.TopicID)))
		}
	}
	return n
}

// chargeHandlerTime counts the time that the connection's reader has spent on the request. The quota is a percentage of
// one thread's time.
func (m *metered) chargeHandlerTime() { m.charge(quota.Request, 100*time.Since(m.began).Seconds()) }

// setThrottle sets the throttle time of a response.
func (m *metered) setThrottle(resp kmsg.Response) {
	if r, ok := resp.(kmsg.SetThrottleResponse); ok {
		r.SetThrottle(int32(m.requestPause.Milliseconds()))
	}
}

// chargeResponse counts a response with records, and patches the throttle time, its first field, into the encoded
// frame.
func (m *metered) chargeResponse(cl *call, frame []byte) {
	if cl.key != kmsg.Fetch && cl.key != kmsg.ShareFetch && cl.key != keyRelay {
		return
	}
	responsePause := m.charge(quota.Fetch, float64(len(frame)))
	pause := max(responsePause, m.requestPause)
	if cl.key != kmsg.ShareFetch {
		m.c.mute(responsePause) // the request's pause has been running since its arrival
	} else if m.sessionPausedUntil != nil {
		// Only the share session pauses: it gets no records. The server goes on reading its acknowledgements, because
		// otherwise the acquisition locks would expire while the client works on the records.
		m.sessionPausedUntil.Store(int64(m.c.server.uptime() + pause))
	}

	throttleAt := 4 + 4 // after the size and the correlation id
	if cl.flexible {
		throttleAt++ // and the header's count of tagged fields
	}
	binary.BigEndian.PutUint32(frame[throttleAt:], uint32(pause.Milliseconds()))
}

// mute suspends reading from the connection. It ignores a pause under a millisecond, which the protocol cannot
// express; the bucket keeps that debt.
func (c *conn) mute(pause time.Duration) {
	if pause < time.Millisecond {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if until := time.Now().Add(pause); until.After(c.mu.mutedUntil) {
		c.mu.mutedUntil = until
	}
}

// awaitUnmutedLocked waits until the connection may be read again. It borrows the condition on which the reader
// otherwise waits for space in the queue, and signals it by a timer.
func (c *conn) awaitUnmutedLocked() {
	for !c.mu.closed && !c.mu.draining && time.Now().Before(c.mu.mutedUntil) {
		wake := time.AfterFunc(time.Until(c.mu.mutedUntil), func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.queueShrunk.Broadcast()
		})
		c.queueShrunk.Wait()
		wake.Stop()
	}
	c.mu.mutedUntil = time.Time{}
}

// meterAccept delays a listener while the broker exceeds its connection rate.
func (s *Server) meterAccept(l *Listener) {
	if s.cfg.ConnectionRate == nil || l.Unmetered {
		return
	}
	if rate := s.cfg.ConnectionRate(); rate > 0 && rate < math.MaxInt32 { // MaxInt32 is Kafka's value for no limit
		_ = retry.Sleep(s.ctx, min(s.meter.use(quota.Connections, quota.Entity{}, 1, float64(rate)), briefPause))
	}
}

var errConnectionRate = errors.New("the address is over its connection_creation_rate")

// meterConnection delays a connection whose address is over its quota, or refuses it if the delay is long (KIP-612).
func (s *Server) meterConnection(host string) error {
	table := s.quotas()
	if table == nil {
		return nil
	}
	limit, ok := table.ConnectionRate(host)
	if !ok {
		return nil
	}
	if limit > 0 { // a limit of 0 refuses every connection
		address := quota.Entity{IP: quota.Named(host)}
		if pause := s.meter.use(quota.Connections, address, 1, limit); pause <= briefPause {
			_ = retry.Sleep(s.ctx, pause)
			return nil
		}
		s.meter.use(quota.Connections, address, -1, limit) // a refused connection does not count
	}
	return errConnectionRate
}
