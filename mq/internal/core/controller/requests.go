package controller

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A client's request may need several writes, any of which can fail or lose its response. So the controller replies
// from what the znodes show, and not from the outcome of a write. Every request gets exactly one reply.
//  1. A method such as CreateTopic validates the request, and stores it with the caller's token.
//  2. Ready plans the writes, and plans them again after a failure, up to refusalsMax times.
//  3. respond replies when the znodes show the result. If this broker stops being the controller, all requests fail.

// requests holds the client requests that await a response.
type requests struct {
	creations    map[string]*creation
	growths      map[string]*growth
	deletions    map[string]*deletion
	elections    map[TopicPartition]*election
	moves        map[string]map[int32]*pendingMove // by topic and partition
	shutdowns    []shutdown
	shuttingDown map[int32]int64 // the incarnations of the brokers that have asked to shut down
	// toRecheck holds the topics that have changed since the requests were last checked.
	toRecheck map[string]bool
}

// creation is a pending request for a new topic. Here and below, tries counts the attempts to write the change.
type creation struct {
	token           uint64
	duplicateTokens []uint64 // later requests for a topic of this name
	spec            TopicSpec
	metricName      string // the name with _ for each dot, in which two topics must not collide
	topic           Created
	tries           int
}

// growth is a pending request for more partitions.
type growth struct {
	token      uint64
	total      int
	assignment [][]int32
	tries      int
}

type deletion struct {
	token uint64
	id    zklayout.ID
	tries int
	// checks are part of the first write, which is then the only one.
	checks []zklayout.Op
}

// isSpent reports whether a deletion with checks has made its attempt.
func (r *deletion) isSpent() bool { return len(r.checks) > 0 && r.tries > 0 }

type election struct {
	token       uint64
	how         Election
	epochBefore int32 // the leader epoch before the election
	wantsReply  bool  // false for the elections of Rebalance
}

type shutdown struct {
	token  uint64
	broker int32
}

func newRequests() requests {
	return requests{
		creations: make(map[string]*creation), growths: make(map[string]*growth), deletions: make(map[string]*deletion),
		elections: make(map[TopicPartition]*election), shuttingDown: make(map[int32]int64),
		toRecheck: make(map[string]bool), moves: make(map[string]map[int32]*pendingMove),
	}
}

// recheck makes the next Ready check whether the requests about a topic can go on.
func (r *requests) recheck(topic string) {
	if r.creations[topic] != nil || r.growths[topic] != nil || r.deletions[topic] != nil {
		r.toRecheck[topic] = true
	}
}

// recheckAll is recheck for all topics.
func (r *requests) recheckAll() {
	for name := range r.creations {
		r.toRecheck[name] = true
	}
	for name := range r.growths {
		r.toRecheck[name] = true
	}
	for name := range r.deletions {
		r.toRecheck[name] = true
	}
}

// hasRequests reports whether a request awaits its reply. Reassignments do not count, because planMoves replies to
// them.
func (r *requests) hasRequests() bool {
	return len(r.creations)+len(r.growths)+len(r.deletions)+len(r.elections)+len(r.shutdowns) > 0
}

func (c *Controller) reply(r Reply) { c.out.Replies = append(c.out.Replies, r) }

func (c *Controller) refuse(token uint64, code kerr.Code, format string, args ...any) {
	c.reply(Reply{Token: token, Code: code, Text: fmt.Sprintf(format, args...)})
}

// failRequests fails all requests, because this broker is no longer the controller.
func (c *Controller) failRequests() {
	var tokens []uint64
	for _, r := range c.creations {
		tokens = append(append(tokens, r.token), r.duplicateTokens...)
	}
	for _, r := range c.growths {
		tokens = append(tokens, r.token)
	}
	for _, r := range c.deletions {
		tokens = append(tokens, r.token)
	}
	for _, r := range c.elections {
		if r.wantsReply {
			tokens = append(tokens, r.token)
		}
	}
	for _, r := range c.shutdowns {
		tokens = append(tokens, r.token)
	}
	for _, moves := range c.moves {
		for _, move := range moves {
			tokens = append(tokens, move.token)
		}
	}

	slices.Sort(tokens)
	for _, token := range tokens {
		c.notController(token)
	}
	c.requests = newRequests()
}

func (c *Controller) notController(token uint64) {
	c.refuse(token, kerr.NotController, "broker %d is not the controller", c.cfg.Broker)
}

// DeleteTopic deletes a topic, if it has this id or id is zero. The reply comes when the deletion is certain; local
// data is removed later (R12).
//
// With checks, the topic is deleted only if they hold at that moment. The reply kerr.InvalidUpdateVersion says that
// they may be outdated, and that the topic is still there.
func (c *Controller) DeleteTopic(token uint64, topic string, id zklayout.ID, checks ...zklayout.Op) {
	t := c.topics[topic]
	pending := c.deletions[topic]
	switch {
	case !c.role.Active:
		c.notController(token)
	case c.cfg.KeepTopics:
		c.refuse(token, kerr.TopicDeletionDisabled, "delete.topic.enable is false")
	case t == nil || !t.exists, !id.IsZero() && t.value.ID != id:
		c.refuse(token, kerr.UnknownTopicOrPartition, "topic %q does not exist", topic)
	case t.deleting:
		c.reply(Reply{Token: token})
	case pending != nil && len(pending.checks) > 0 && len(checks) > 0:
		c.refuse(token, kerr.InvalidUpdateVersion, "another deletion of topic %q is being tried", topic)
	case pending != nil: // it serves this request too, so it must not depend on checks
		pending.checks = nil
		c.reply(Reply{Token: token})
	default:
		c.deletions[topic] = &deletion{token: token, id: t.value.ID, checks: checks}
		c.recheck(topic)
	}
}

// ElectLeader elects a partition's leader on request.
func (c *Controller) ElectLeader(token uint64, topic string, partition int32, how Election) {
	t := c.topics[topic]
	tp := TopicPartition{topic, partition}
	switch {
	case !c.role.Active:
		c.notController(token)
	case !t.hasPartition(partition):
		c.refuse(token, kerr.UnknownTopicOrPartition, "partition %s-%d does not exist", topic, partition)
	case c.elections[tp] != nil && c.elections[tp].wantsReply:
		c.refuse(token, kerr.InvalidRequest, "an election for %s-%d is under way", topic, partition)
	default:
		c.elections[tp] = &election{token: token, how: how, epochBefore: t.parts[partition].state.LeaderEpoch, wantsReply: true}
		c.enqueue(topic, partition)
	}
}

// ShutDown moves leadership and ISR membership away from a stopping broker, registered as incarnation. The reply lists
// the partitions that the broker still leads; another call retries. A new registration of the broker ends the shutdown.
func (c *Controller) ShutDown(token uint64, broker int32, incarnation int64) {
	switch current, ok := c.liveIncarnations[broker]; {
	case !c.role.Active:
		c.notController(token)
	case !ok:
		c.refuse(token, kerr.BrokerNotAvailable, "broker %d is not registered", broker)
	case current != incarnation:
		c.refuse(token, kerr.StaleBrokerEpoch, "broker %d has the broker epoch %d, not %d", broker, current, incarnation)
	default:
		c.shuttingDown[broker] = incarnation
		c.shutdowns = append(c.shutdowns, shutdown{token, broker})
		c.enqueueBroker(broker)
	}
}

// Rebalance elects eligible preferred leaders, like Kafka's auto.leader.rebalance. A broker's imbalance is the share of
// its preferred partitions that it could lead but does not. It gets them back only if that share exceeds percent.
func (c *Controller) Rebalance(percent int) {
	if !c.role.Active {
		return
	}

	preferredCount := make(map[int32]int)          // by broker: the partitions whose preferred leader it is
	regainable := make(map[int32][]TopicPartition) // those of them that it could lead, but does not
	for _, name := range slices.Sorted(maps.Keys(c.topics)) {
		t := c.topics[name]
		for n, replicas := range t.value.Replicas {
			p := t.parts[int32(n)]
			hasState := t.exists && p != nil && p.stateReadable
			if !hasState || len(replicas) == 0 {
				continue
			}
			b := replicas[0]
			preferredCount[b]++
			available := p.state.Leader != b && c.replicaOnline(p.state, b) && !c.refusesConnections(b)
			if available && slices.Contains(p.state.ISR, b) {
				regainable[b] = append(regainable[b], TopicPartition{name, int32(n)})
			}
		}
	}

	for _, b := range slices.Sorted(maps.Keys(regainable)) {
		if len(regainable[b])*100 <= percent*preferredCount[b] {
			continue
		}
		for _, tp := range regainable[b] {
			if c.elections[tp] == nil {
				c.elections[tp] = &election{how: Preferred, epochBefore: c.topics[tp.Topic].parts[tp.Partition].state.LeaderEpoch}
				c.enqueue(tp.Topic, tp.Partition)
			}
		}
	}
}

// NoSpace is called instead of Done if the ensemble has no space for a write. The shortage is temporary, so the
// controller keeps retrying its own writes. A client's request to create, extend or delete a topic fails with the
// reason after refusalsMax attempts.
func (c *Controller) NoSpace(id uint64) {
	const why = "cannot be written: " + wire.EnsembleFull
	if p := c.inFlight[id]; p != nil && p.parts == nil { // a write of a whole topic, not of partitions' states
		if r := c.creations[p.topic]; r != nil && r.tries >= refusalsMax {
			c.failCreation(p.topic, kerr.KafkaStorageError, "topic %q %s", p.topic, why)
		}
		if g := c.growths[p.topic]; g != nil && g.tries >= refusalsMax {
			delete(c.growths, p.topic)
			c.refuse(g.token, kerr.KafkaStorageError, "partitions of topic %q %s", p.topic, why)
		}
		if r := c.deletions[p.topic]; r != nil && (r.tries >= refusalsMax || r.isSpent()) {
			delete(c.deletions, p.topic)
			c.refuse(r.token, kerr.KafkaStorageError, "the deletion of topic %q %s", p.topic, why)
		}
	}
	c.Done(id, zklayout.Unknown)
}
