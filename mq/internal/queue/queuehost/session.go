package queuehost

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

type sessionKey struct{ group, member string }

// session is a member's share session. It ends with its connection, and its locks end with it.
type session struct {
	sessionKey
	holder   share.Holder
	settings settings
	ended    atomic.Bool
	// filter is the member's own, or nil. catchingUp is set while the image lacks the member's receiver config, and
	// heldBack is the last fetch that had to wait for it.
	filter     atomic.Pointer[share.Filter]
	catchingUp atomic.Bool
	heldBack   atomic.Pointer[backend.Waiter]
	// mode is a share.Mode, and told the last Notice.DeliveriesMax.
	mode, told atomic.Int32
	paused     atomic.Int64 // see backend.ShareRequest.Paused
	// Service.mu guards conn and epoch, which is the epoch of the next request.
	conn  any
	epoch int32

	mu struct {
		sync.Mutex
		parts []share.Part // to fetch from, ascending; replaced, never changed
		// used includes the partitions that the member has forgotten, since it may still hold locks there.
		used map[share.Part]*partition
	}
}

// settings caches a group's settings for the newest image. They stay the same *share.Settings while only other groups
// and topics change.
type settings struct {
	topic zklayout.ID // zero in a session, which needs no receiver configs
	last  atomic.Pointer[settingsAt]
}

type settingsAt struct {
	img, brokers metadata.Mark
	version      int64 // metadata.Image.GroupVersion
	named        bool  // the image had the topic
	*share.Settings
}

func (c *settings) of(cluster Cluster, group string) *share.Settings {
	last, img := c.last.Load(), cluster.Image()
	if last != nil && last.img == img.Mark() {
		return last.Settings
	}
	t := img.TopicByID(c.topic)
	next := &settingsAt{img: img.Mark(), brokers: img.BrokersMark(), version: img.GroupVersion(group), named: t != nil}
	sameConfig := last != nil && last.brokers == next.brokers && last.version == next.version
	if sameConfig && last.named == next.named {
		next.Settings = last.Settings
	} else {
		next.Settings = cluster.Settings(img, group)
		if t != nil {
			next.Settings = next.For(t.Name)
		}
	}
	c.last.Store(next)
	return next.Settings
}

// session returns a request's session, and advances its epoch. A member that reopens its session keeps its locks.
func (s *Service) session(r *backend.ShareRequest) (*session, kerr.Code) {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := sessionKey{r.Group, r.Member}
	m := s.mu.sessions[key]
	switch {
	case m == nil && r.Epoch != backend.ShareOpen:
		return nil, kerr.ShareSessionNotFound
	case m == nil && len(s.mu.sessions) >= s.cfg.SessionsMax:
		if _, report := s.mu.full.Failed(time.Now()); report {
			s.cfg.Logger.Warn("receivers are refused: the broker has reached group.share.max.share.sessions", "group", r.Group, "sessions", len(s.mu.sessions))
		}
		return nil, kerr.ShareSessionLimitReached
	case m == nil:
		s.mu.holders++
		m = &session{sessionKey: key, holder: s.mu.holders}
		m.mu.used, s.mu.sessions[key] = map[share.Part]*partition{}, m
	case r.Epoch == backend.ShareClose:
		delete(s.mu.sessions, key)
	case r.Epoch != backend.ShareOpen && r.Epoch != m.epoch:
		return nil, kerr.InvalidShareSessionEpoch
	}
	m.conn, m.epoch = r.Conn, r.Epoch%math.MaxInt32+1
	return m, kerr.None
}

// adopt gives a session its member's filter. The coordinator has stored the receiver config before the member got
// partitions, so an image without it is behind, and the session takes no records until the image has caught up.
func (s *Service) adopt(m *session, receiverConfig *share.ReceiverConfig) {
	if receiverConfig == nil {
		m.filter.Store(nil)
		return
	}
	m.filter.Store(&receiverConfig.Filter)
	if m.settings.of(s.cfg.Cluster, m.group).Honors(receiverConfig) {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.closed && !m.catchingUp.Swap(true) {
		s.wg.Go(func() {
			s.catchUp(s.ctx, m.group)
			m.catchingUp.Store(false)
			if w := m.heldBack.Swap(nil); w != nil {
				w.Wake()
			}
		})
	}
}

// holdsBack reports whether the image still lacks the member's receiver config. If so, w will be woken.
func (m *session) holdsBack(w *backend.Waiter) bool {
	if m.catchingUp.Load() {
		m.heldBack.Store(w)
		return m.catchingUp.Load() // or adopt may have missed w
	}
	return false
}

// unknownPartsMax bounds a session's partitions that are not in the image. Some are allowed, since the image may lag.
const unknownPartsMax = 1000

// update adds and removes the partitions that a fetch names, and returns all of the session's.
func (m *session) update(r *backend.ShareRequest, img *metadata.Image) []share.Part {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r.Epoch == backend.ShareOpen {
		m.mu.parts = nil
	}

	parts := slices.Clip(m.mu.parts)
	for _, named := range r.Parts {
		if !contains(m.mu.parts, named.Part) {
			parts = append(parts, named.Part)
			if p := m.mu.used[named.Part]; p != nil {
				p.confirm()
			}
		}
	}

	if len(parts) == len(m.mu.parts) && len(r.Forgotten) == 0 {
		return parts
	}
	slices.SortFunc(r.Forgotten, share.Part.Compare)
	unknown := 0
	m.mu.parts = slices.DeleteFunc(slices.Compact(slices.SortedFunc(slices.Values(parts), share.Part.Compare)), func(p share.Part) bool {
		if t := img.TopicByID(p.Topic); t == nil || img.Partition(t.Name, p.Index) == nil {
			unknown++
			if unknown > unknownPartsMax {
				return true
			}
		}
		return contains(r.Forgotten, p)
	})
	return m.mu.parts
}

func contains(ascending []share.Part, p share.Part) bool {
	_, ok := slices.BinarySearchFunc(ascending, p, share.Part.Compare)
	return ok
}

// use returns a session's partition. It fails if this broker does not lead the partition, or if the client may not make
// the topic a source of the group's dead letters.
func (s *Service) use(m *session, part share.Part, rights backend.Rights) (_ *partition, code kerr.Code) {
	set := m.settings.of(s.cfg.Cluster, m.group)
	mayAddSource := s.mayAddSource(rights, set, part.Topic)
	m.mu.Lock()
	p := m.mu.used[part]
	refused := p != nil && p.refused.Load()
	if refused {
		delete(m.mu.used, part) // the next request asks the store again
	}
	m.mu.Unlock()
	if !mayAddSource && (refused || set.LettersFrom != "") {
		return nil, deny(rights, set)
	}

	if p == nil || !p.alive() {
		if p, code = s.open(m, part); code != kerr.None {
			return nil, code
		}
	}
	if mayAddSource {
		p.authorizeSource(set)
	}
	return p, kerr.None
}

// open adds a session to a partition, which it starts if no other session uses it.
func (s *Service) open(m *session, part share.Part) (*partition, kerr.Code) {
	log, code := s.cfg.Logs.FindByID(part.Topic, part.Index)
	if code != kerr.None {
		return nil, code
	}
	end := logEnd(log, -1)
	if end.Code != kerr.None {
		return nil, kerr.NotLeaderOrFollower
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed || m.ended.Load() {
		return nil, kerr.NotLeaderOrFollower
	}

	key := partitionKey{m.group, part}
	p := s.mu.partitions[key]
	if p == nil || p.epoch < end.LeaderEpoch || !p.join(m.holder) {
		p = newPartition(s, key, log, end.LeaderEpoch)
		p.join(m.holder)
		s.mu.partitions[key], p.dispatcher = p, s.dispatcherLocked(p)
		s.wg.Go(p.run)
		p.markDirty()
	}
	m.mu.used[part] = p
	return p, kerr.None
}

// end releases the session's records. closed reports that the member closed the session itself. It returns the changes
// of share.Partition.CloseWindow. Once they are saved, a crash no longer makes suspects of records that the member
// never fetched.
func (m *session) end(closed bool) (changes []unsaved) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ended.Store(true)
	for _, p := range m.mu.used {
		if change := p.leave(m.holder, closed, share.Mode(m.mode.Load())); change > 0 {
			changes = append(changes, unsaved{p: p, change: change, result: noResult})
		}
	}
	clear(m.mu.used)
	return changes
}

// Disconnected implements backend.Queues.
func (s *Service) Disconnected(conn any) {
	var ended []*session
	s.mu.Lock()
	for key, m := range s.mu.sessions {
		if m.conn == conn {
			delete(s.mu.sessions, key)
			ended = append(ended, m)
		}
	}
	s.mu.Unlock()
	for _, m := range ended {
		m.end(false)
	}
}

// Drop implements backend.Queues.
func (s *Service) Drop(conn any, group, member string) {
	s.mu.Lock()
	m := s.mu.sessions[sessionKey{group, member}]
	own := m != nil && m.conn == conn
	if own {
		delete(s.mu.sessions, m.sessionKey)
	}
	s.mu.Unlock()
	if own {
		m.end(false)
	}
}
