package controller

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A client's request may need several writes, any of which can fail or lose its response. So the controller replies
// from what the znodes show, and not from the outcome of a write. Every request gets exactly one reply.
//  1. A method such as CreateTopic validates the request, and stores it with the caller's token.
//  2. Ready plans the writes, and plans them again after a failure, up to refusalsMax times.
//  3. respond replies when the znodes show the result. If this broker stops being the controller, all requests fail.

// PartitionsMax is the most partitions that a topic can have: its assignment is one znode.
const PartitionsMax = 20000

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

type creation struct {
	token           uint64
	duplicateTokens []uint64 // later requests for a topic of this name
	spec            TopicSpec
	metricName      string // metricName of its name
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
}

type election struct {
	token       uint64
	how         Election
	epochBefore int32 // the leader epoch before the election
	wantsReply  bool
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

// CreateTopic creates a topic. The reply comes when its znodes and the states of its partitions are written.
func (c *Controller) CreateTopic(token uint64, spec TopicSpec) {
	if !c.role.Active {
		c.notController(token)
		return
	}
	if r := c.creations[spec.Name]; r != nil {
		r.duplicateTokens = append(r.duplicateTokens, token) // the topic does not exist yet, and may never
		return
	}

	replicas, code, text := c.checkTopic(spec)
	if code == kerr.None && !spec.Internal {
		code, text = c.checkPartitionLimit(spec.Name, len(replicas))
	}
	if code != kerr.None {
		c.refuse(token, code, "%s", text)
		return
	}

	topic := Created{ID: zklayout.NewID(c.cfg.Rand), Replicas: replicas}
	if spec.ValidateOnly {
		topic.ID = zklayout.ID{}
		c.reply(Reply{Token: token, Topic: topic})
		return
	}
	c.creations[spec.Name] = &creation{token: token, spec: spec, metricName: metricName(spec.Name), topic: topic}
	c.recheck(spec.Name)
}

// endCreation responds to all requests for a topic.
func (c *Controller) endCreation(name string, code kerr.Code, format string, args ...any) {
	r := c.creations[name]
	delete(c.creations, name)
	if code == kerr.None {
		c.reply(Reply{Token: r.token, Topic: r.topic})
		code, format, args = kerr.TopicAlreadyExists, "topic %q already exists", []any{name}
	} else {
		c.refuse(r.token, code, format, args...)
	}
	for _, token := range r.duplicateTokens {
		c.refuse(token, code, format, args...)
	}
}

func (c *Controller) checkTopic(spec TopicSpec) ([][]int32, kerr.Code, string) {
	if text := checkName(spec.Name); text != "" {
		return nil, kerr.InvalidTopicException, text
	}
	t := c.topics[spec.Name]
	present := t != nil && (t.exists || c.znodeExists(zklayout.TopicPath(t.name)))
	if present && !t.deleting {
		return nil, kerr.TopicAlreadyExists, fmt.Sprintf("topic %q already exists", spec.Name)
	}
	if other := c.collides(spec.Name); other != "" {
		return nil, kerr.InvalidTopicException, fmt.Sprintf("topic %q collides with %q: in metrics both look the same", spec.Name, other)
	}

	if spec.Assignment != nil {
		if len(spec.Assignment) == 0 || len(spec.Assignment) > PartitionsMax {
			return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q with %d partitions; 1 to %d are possible", spec.Name, len(spec.Assignment), PartitionsMax)
		}
		code, text := checkAssignment(spec.Assignment, len(spec.Assignment[0]), c.takesReplicas, c.isAvailable)
		return spec.Assignment, code, text
	}

	factor := fmt.Sprintf("topic %q with replication factor %d; %d brokers are there", spec.Name, spec.Replicas, len(c.availableBrokers()))
	if spec.Replicas < 1 {
		return nil, kerr.InvalidReplicationFactor, factor
	}
	if spec.Partitions < 1 || spec.Partitions > PartitionsMax {
		return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q with %d partitions; 1 to %d are possible", spec.Name, spec.Partitions, PartitionsMax)
	}
	replicas := c.placeReplicas(placement.Spec{Partitions: spec.Partitions, Replicas: spec.Replicas, Start: -1})
	if replicas == nil {
		return nil, kerr.InvalidReplicationFactor, factor
	}
	return replicas, kerr.None, ""
}

// placeReplicas assigns partitions to the healthy available brokers. If these are too few it adds sick brokers, and
// then those that are down, so that a topic can be created or extended while a broker restarts. It returns nil if there
// are still too few, or if none is available.
func (c *Controller) placeReplicas(spec placement.Spec) [][]int32 {
	live := slices.DeleteFunc(c.availableBrokers(), c.isBeingRemoved)
	if spec.Brokers = slices.DeleteFunc(slices.Clone(live), c.diagnosis.Unfit); len(spec.Brokers) == 0 {
		spec.Brokers = live
	}
	spec.Racks = c.racks(spec.Brokers)
	spec.Dead = without(live, spec.Brokers)
	if spec.Replicas > len(live) {
		spec.Dead = without(c.knownBrokers(), spec.Brokers)
	}
	if len(spec.Brokers) == 0 || spec.Replicas > len(spec.Brokers)+len(spec.Dead) {
		return nil
	}
	return placement.RoundRobin(spec, c.cfg.Rand)
}

func (c *Controller) isLive(broker int32) bool { _, ok := c.liveIncarnations[broker]; return ok }

// isKnown reports whether a broker is or has been registered.
func (c *Controller) isKnown(broker int32) bool {
	return c.isLive(broker) || c.znodeExists(zklayout.IncarnationPath(broker))
}

// isBeingRemoved reports whether a broker's node is being removed.
func (c *Controller) isBeingRemoved(broker int32) bool {
	return c.znodeExists(zklayout.LeavingPath(broker))
}

// takesReplicas reports whether a request may name a broker for a new replica.
func (c *Controller) takesReplicas(broker int32) bool {
	return c.isKnown(broker) && !c.isBeingRemoved(broker)
}

// knownBrokers returns the brokers for which isKnown holds, ascending.
func (c *Controller) knownBrokers() []int32 {
	all := slices.Collect(maps.Keys(c.liveIncarnations))
	for path := range c.znodeVersions {
		if ref := zklayout.ParsePath(path); ref.Kind == zklayout.KindIncarnation && !c.isLive(ref.Broker) {
			all = append(all, ref.Broker)
		}
	}
	slices.Sort(all)
	return all
}

// availableBrokers returns the brokers for which isAvailable holds, ascending.
func (c *Controller) availableBrokers() []int32 {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.liveIncarnations)), func(b int32) bool { return !c.isAvailable(b) })
}

// racks returns the brokers' racks, or nil unless all of them have one.
func (c *Controller) racks(brokers []int32) map[int32]string {
	racks := make(map[int32]string, len(brokers))
	for _, b := range brokers {
		if racks[b] = c.rackOf[b]; racks[b] == "" {
			return nil
		}
	}
	return racks
}

// planCreations plans the writes for requested creations and deletions. Both wait while /admin/delete_topics lists the
// name, because an earlier deletion has not finished.
func (c *Controller) planCreations() {
	toRecheck := slices.Sorted(maps.Keys(c.toRecheck))
	for _, name := range toRecheck {
		if c.creations[name] == nil {
			continue
		}
		t := c.topic(name)
		absent := !t.deleting && !c.znodeExists(zklayout.TopicPath(name))
		if t.isIdle() && absent && !c.deletionPending(name) {
			c.writeCreation(t, c.creations[name])
		}
	}

	for _, name := range toRecheck {
		r := c.deletions[name]
		t := c.topics[name]
		deletable := t != nil && t.exists && !t.deleting
		if r == nil || !deletable || !t.isIdle() {
			continue
		}
		r.tries++
		if r.tries == 1 && c.deletableAtOnce(t) {
			c.planDeletion(t)
			continue
		}
		t.writingTopic = true
		c.writeFenced("mark topic "+name+" for deletion", pendingWrite{topic: name},
			zklayout.Check(zklayout.TopicPath(name), t.version), zklayout.Create(zklayout.DeleteTopicPath(name), nil))
	}
}

// deletionPending reports whether a live broker may still have replicas of a deleted topic of this name, into which it
// would put the new topic's records. A dead broker checks again before it rejoins, and one whose disk has stalled stops
// serving a topic when it sees the tombstone.
func (c *Controller) deletionPending(name string) bool {
	for _, s := range c.tombstonesOf[name] {
		if slices.ContainsFunc(s.value.Brokers(), func(b int32) bool {
			return c.isLive(b) && !s.confirmed[b] && c.diagnosis.Disk(b) != zklayout.DiskStalled
		}) {
			return true
		}
	}
	return false
}

func (c *Controller) writeCreation(t *topic, r *creation) {
	r.tries++
	if r.tries > refusalsMax {
		c.endCreation(t.name, kerr.RequestTimedOut, "topic %q could not be written", t.name)
		return
	}
	config := zklayout.EncodeConfig(r.spec.Config)
	ops := []zklayout.Op{zklayout.Create(zklayout.TopicConfigPath(t.name), config)}
	if m, ok := c.znodeVersions[zklayout.TopicConfigPath(t.name)]; ok {
		ops[0] = zklayout.Set(zklayout.TopicConfigPath(t.name), config, m.version)
	}
	ops = append(ops,
		zklayout.Create(zklayout.TopicPath(t.name), zklayout.EncodeTopic(zklayout.Topic{ID: r.topic.ID, Replicas: r.topic.Replicas})),
		zklayout.Create(zklayout.TopicIDPath(t.name, r.topic.ID), nil),
		zklayout.Create(zklayout.PartitionsPath(t.name), nil))
	for p, replicas := range r.topic.Replicas[:min(len(r.topic.Replicas), c.cfg.ChunkMax)] {
		if first, ok := c.firstState(replicas); ok {
			ops = c.createState(ops, t.name, int32(p), first, false)
		}
	}
	t.writingTopic = true
	c.writeFenced("create topic "+t.name, pendingWrite{topic: t.name}, ops...)
}

// CreatePartitions adds partitions until there are total; assignment, if not nil, places the new ones. The reply comes
// when their states are written.
func (c *Controller) CreatePartitions(token uint64, topic string, total int, assignment [][]int32, validateOnly bool) {
	t := c.topics[topic]
	switch {
	case !c.role.Active:
		c.notController(token)
	case t == nil || !t.exists || t.deleting:
		c.refuse(token, kerr.UnknownTopicOrPartition, "topic %q does not exist", topic)
	case c.growths[topic] != nil || c.creations[topic] != nil:
		c.refuse(token, kerr.InvalidRequest, "partitions of topic %q are being created", topic)
	default:
		_, code, text := c.grownAssignment(t, total, assignment)
		if code == kerr.None {
			code, text = c.checkPartitionLimit(topic, total-len(t.value.Replicas))
		}
		if code != kerr.None || validateOnly {
			c.reply(Reply{Token: token, Code: code, Text: text})
			return
		}
		c.growths[topic] = &growth{token: token, total: total, assignment: assignment}
		c.recheck(topic)
		c.enqueue(topic, wholeTopic)
	}
}

// grownAssignment returns the replicas of a topic with total partitions.
func (c *Controller) grownAssignment(t *topic, total int, assignment [][]int32) ([][]int32, kerr.Code, string) {
	have := t.value.Replicas
	if total > PartitionsMax {
		return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q with %d partitions; 1 to %d are possible", t.name, total, PartitionsMax)
	}
	if total <= len(have) || len(have) == 0 {
		return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q has %d partitions; %d cannot be made of them", t.name, len(have), total)
	}
	rf := len(t.assignment(0).target())
	if assignment != nil {
		if len(assignment) != total-len(have) {
			return nil, kerr.InvalidReplicaAssignment, fmt.Sprintf("topic %q: %d assignments for %d new partitions", t.name, len(assignment), total-len(have))
		}
		code, text := checkAssignment(assignment, rf, c.takesReplicas, c.isAvailable)
		return slices.Concat(have, assignment), code, text
	}
	start := max(0, slices.IndexFunc(c.availableBrokers(), func(b int32) bool { return b >= have[0][0] }))
	more := c.placeReplicas(placement.Spec{Partitions: total - len(have), Replicas: rf, Start: start, First: len(have)})
	if rf < 1 || more == nil {
		return nil, kerr.InvalidReplicationFactor, fmt.Sprintf("topic %q has replication factor %d; %d brokers are there", t.name, rf, len(c.availableBrokers()))
	}
	return slices.Concat(have, more), kerr.None, ""
}

// planGrowth plans the write of a longer assignment. It returns false if the topic already has it.
func (c *Controller) planGrowth(t *topic) bool {
	g := c.growths[t.name]
	if len(t.value.Replicas) >= g.total {
		return false
	}
	replicas, code, text := c.grownAssignment(t, g.total, g.assignment)
	g.tries++
	if code == kerr.None && g.tries > refusalsMax {
		code, text = kerr.RequestTimedOut, fmt.Sprintf("partitions of topic %q could not be written", t.name)
	}
	if code != kerr.None {
		delete(c.growths, t.name)
		c.refuse(g.token, code, "%s", text)
		return false
	}
	v := t.value
	v.Replicas = replicas
	t.writingTopic = true
	c.writeFenced("partitions of topic "+t.name, pendingWrite{topic: t.name}, zklayout.Set(zklayout.TopicPath(t.name), zklayout.EncodeTopic(v), t.version))
	return true
}

// DeleteTopic deletes a topic, if it has this id or id is zero. The reply comes when the deletion is certain; local
// data is removed later (R12).
func (c *Controller) DeleteTopic(token uint64, topic string, id zklayout.ID) {
	t := c.topics[topic]
	switch {
	case !c.role.Active:
		c.notController(token)
	case c.cfg.KeepTopics:
		c.refuse(token, kerr.TopicDeletionDisabled, "delete.topic.enable is false")
	case t == nil || !t.exists, !id.IsZero() && t.value.ID != id:
		c.refuse(token, kerr.UnknownTopicOrPartition, "topic %q does not exist", topic)
	case t.deleting || c.deletions[topic] != nil:
		c.reply(Reply{Token: token})
	default:
		c.deletions[topic] = &deletion{token: token, id: t.value.ID}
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
	switch was, ok := c.liveIncarnations[broker]; {
	case !c.role.Active:
		c.notController(token)
	case !ok:
		c.refuse(token, kerr.BrokerNotAvailable, "broker %d is not registered", broker)
	case was != incarnation:
		c.refuse(token, kerr.StaleBrokerEpoch, "broker %d lives its life %d, not %d", broker, was, incarnation)
	default:
		c.shuttingDown[broker] = incarnation
		c.shutdowns = append(c.shutdowns, shutdown{token, broker})
		c.enqueueBroker(broker)
	}
}

// Rebalance elects eligible preferred leaders, like Kafka's auto.leader.rebalance. A broker gets its partitions back
// only if it could take over more than percent of those whose preferred leader it is.
func (c *Controller) Rebalance(percent int) {
	if !c.role.Active {
		return
	}

	prefer := make(map[int32]int)
	missed := make(map[int32][]TopicPartition)
	for _, name := range slices.Sorted(maps.Keys(c.topics)) {
		t := c.topics[name]
		for n, replicas := range t.value.Replicas {
			p := t.parts[int32(n)]
			hasState := t.exists && p != nil && p.stateReadable
			if !hasState || len(replicas) == 0 {
				continue
			}
			b := replicas[0]
			prefer[b]++
			available := p.state.Leader != b && c.replicaOnline(p.state, b) && !c.refusesConnections(b)
			if available && slices.Contains(p.state.ISR, b) {
				missed[b] = append(missed[b], TopicPartition{name, int32(n)})
			}
		}
	}

	for _, b := range slices.Sorted(maps.Keys(missed)) {
		if len(missed[b])*100 <= percent*prefer[b] {
			continue
		}
		for _, tp := range missed[b] {
			if c.elections[tp] == nil {
				c.elections[tp] = &election{how: Preferred, epochBefore: c.topics[tp.Topic].parts[tp.Partition].state.LeaderEpoch}
				c.enqueue(tp.Topic, tp.Partition)
			}
		}
	}
}

// NoSpace replaces Done for a write that the ensemble has refused for lack of space. The shortage is temporary, so the
// controller keeps retrying its own writes. A client's request to create, extend or delete a topic fails with the
// reason after refusalsMax attempts.
func (c *Controller) NoSpace(id uint64) {
	const why = "cannot be written: the ensemble's disks are full, or its znodes have reached their limit"
	if p := c.inFlight[id]; p != nil && p.parts == nil {
		if r := c.creations[p.topic]; r != nil && r.tries >= refusalsMax {
			c.endCreation(p.topic, kerr.KafkaStorageError, "topic %q %s", p.topic, why)
		}
		if g := c.growths[p.topic]; g != nil && g.tries >= refusalsMax {
			delete(c.growths, p.topic)
			c.refuse(g.token, kerr.KafkaStorageError, "partitions of topic %q %s", p.topic, why)
		}
		if r := c.deletions[p.topic]; r != nil && r.tries >= refusalsMax {
			delete(c.deletions, p.topic)
			c.refuse(r.token, kerr.KafkaStorageError, "the deletion of topic %q %s", p.topic, why)
		}
	}
	c.Done(id, zklayout.Unknown)
}

// checkAssignment validates an assignment from a client. It may name known brokers that are dead, but each partition
// needs one live replica.
func checkAssignment(assignment [][]int32, replicas int, known, live func(int32) bool) (kerr.Code, string) {
	for p, r := range assignment {
		if text := checkBrokers(p, r, known); text != "" {
			return kerr.InvalidReplicaAssignment, text
		}
		if len(r) != replicas {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d has %d replicas, another %d", p, len(r), replicas)
		}
		if !slices.ContainsFunc(r, live) {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d names brokers %v, none of which is there", p, r)
		}
	}
	return kerr.None, ""
}

// checkBrokers validates the replicas of one partition.
func checkBrokers(p int, replicas []int32, known func(int32) bool) string {
	if len(replicas) == 0 {
		return fmt.Sprintf("partition %d has no replica", p)
	}
	for i, b := range replicas {
		if slices.Contains(replicas[:i], b) {
			return fmt.Sprintf("partition %d names broker %d twice", p, b)
		}
		if !known(b) {
			return fmt.Sprintf("partition %d names broker %d, which has never been there", p, b)
		}
	}
	return ""
}

// checkName checks a topic's name as Kafka's Topic.validate does.
func checkName(name string) string {
	switch {
	case name == "":
		return "topic name is empty"
	case name == "." || name == "..":
		return fmt.Sprintf("topic name %q is a directory's", name)
	case len(name) > 249:
		return fmt.Sprintf("topic name %.40q… has %d characters, more than 249", name, len(name))
	}
	for i := range len(name) {
		switch b := name[i]; {
		case 'a' <= b && b <= 'z', 'A' <= b && b <= 'Z', '0' <= b && b <= '9', b == '.', b == '_', b == '-':
		default:
			return fmt.Sprintf("topic name %.80q has a character outside [a-zA-Z0-9._-]", name)
		}
	}
	return ""
}
