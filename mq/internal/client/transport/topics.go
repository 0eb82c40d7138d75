package transport

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// A client keeps metadata only for the topics that it uses. Producers, consumers and queues register theirs with Track.
// This file collects the topics that the next refresh must ask for, and finds the users to notify afterwards.
//
// A refresh is a Metadata request in the background. Its result is the next View, an immutable copy of the metadata.

// trackedTopic is a topic whose metadata somebody uses.
type trackedTopic struct {
	users     map[*topicUser]struct{}
	requested bool // a refresh has included it
}

// topicUser is one call of Cluster.Track.
type topicUser struct {
	create  bool
	changed func()
}

// refreshScope says which topics a refresh is wanted for.
type refreshScope struct {
	topics    map[string]struct{} // the topics that callers have named; their users are notified
	notifyAll bool                // all tracked topics are wanted, and all users are notified
	checkAll  bool                // all tracked topics are wanted, and the users of changed ones are notified
	// hasNewTopic reports that one of topics has never been requested. Such a refresh is no retry, and needs no pause.
	hasNewTopic bool
}

func (s refreshScope) includesAllTopics() bool { return s.notifyAll || s.checkAll }

// Track keeps topics in the view until shortly after ctx has ended. The caller must ask for the first refresh. With
// create, refreshes ask brokers to create the topics that are missing.
//
// changed, which may be nil, is called after each refresh that was asked for one of the topics, or has changed one of
// them, the list of brokers or the cluster's id. It runs before Refresh returns to its callers. changed must not block.
func (c *Cluster) Track(ctx context.Context, create bool, changed func(), topics ...string) {
	user := &topicUser{create, changed}
	topics = slices.Clone(topics)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range topics {
		if c.mu.topics[name] == nil {
			c.mu.topics[name] = &trackedTopic{users: map[*topicUser]struct{}{}}
		}
		c.mu.topics[name].users[user] = struct{}{}
	}
	context.AfterFunc(ctx, func() { c.untrack(user, topics) })
}

// untrack forgets the topics that have no other user.
func (c *Cluster) untrack(user *topicUser, topics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var next *View
	for _, name := range topics {
		t := c.mu.topics[name]
		if t == nil { // named twice
			continue
		}
		delete(t.users, user)
		if len(t.users) > 0 {
			continue
		}
		delete(c.mu.topics, name)
		if next == nil {
			next = new(*c.View())
		}
		next.Topics = next.Topics.Without(name)
	}
	if next != nil {
		c.view.Store(next)
	}
}

// wantLocked asks for a refresh of some tracked topics, or of all if none is named.
func (c *Cluster) wantLocked(topics []string) {
	wanted := &c.mu.wanted
	wanted.notifyAll = wanted.notifyAll || len(topics) == 0
	for _, name := range topics {
		if t := c.mu.topics[name]; t != nil {
			if wanted.topics == nil {
				wanted.topics = map[string]struct{}{}
			}
			wanted.topics[name] = struct{}{}
			wanted.hasNewTopic = wanted.hasNewTopic || !t.requested
		}
	}
	wake.Up(c.wake)
	if wanted.hasNewTopic {
		wake.Up(c.skipWholePause)
	}
}

// takeWantedLocked returns the scope of the next refresh, its topics, and those of them that brokers are to create.
func (c *Cluster) takeWantedLocked() (wanted refreshScope, topics, create []string) {
	wanted = c.mu.wanted
	c.mu.wanted = refreshScope{}
	for _, signal := range []chan struct{}{c.wake, c.skipWholePause} { // this refresh serves all who have asked so far
		select {
		case <-signal:
		default:
		}
	}

	names := maps.Keys(wanted.topics)
	view := c.View()
	if wanted.includesAllTopics() {
		names = maps.Keys(c.mu.topics)
	}
	for name := range names {
		t := c.mu.topics[name]
		if t == nil {
			continue
		}
		t.requested = true
		topics = append(topics, name)
		seen := view.Topics.Get(name)
		missing := seen == nil || seen.ErrorCode != 0
		if missing && t.creates() {
			create = append(create, name)
		}
	}

	slices.Sort(topics)
	slices.Sort(create)
	return wanted, topics, create
}

// creates reports whether any user wants brokers to create the topic.
func (t *trackedTopic) creates() bool {
	for user := range t.users {
		if user.create {
			return true
		}
	}
	return false
}

// publishLocked merges a response into the view, and returns the users to notify. stale reports that the response has
// an older leader epoch than the view.
func (c *Cluster) publishLocked(wanted refreshScope, requested []string, resp *kmsg.MetadataResponse) (users map[*topicUser]struct{}, stale bool) {
	// A topic may have lost its last user during the request, and must not come back into the view.
	resp.Topics = slices.DeleteFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool { return t.Topic == nil || c.mu.topics[*t.Topic] == nil })
	before := c.View()
	v, stale := before.merge(resp)
	c.view.Store(v)
	now := time.Now()
	for id, addr := range v.Brokers {
		c.mu.lastListed[addr] = listing{id, now}
	}

	users = map[*topicUser]struct{}{}
	if !maps.Equal(before.Brokers, v.Brokers) || before.ClusterID != v.ClusterID { // this concerns all users
		if len(requested) < len(c.mu.topics) && !wanted.includesAllTopics() {
			c.wantLocked(nil) // all topics, since the others may have new leaders too
		}
		for _, t := range c.mu.topics {
			maps.Copy(users, t.users)
		}
		return users, stale
	}

	for _, name := range requested {
		t := c.mu.topics[name]
		if t == nil {
			continue
		}
		// Comparing pointers is enough, because merge keeps the pointer of an unchanged topic.
		if _, named := wanted.topics[name]; named || wanted.notifyAll || v.Topics.Get(name) != before.Topics.Get(name) {
			maps.Copy(users, t.users)
		}
	}
	return users, stale
}
