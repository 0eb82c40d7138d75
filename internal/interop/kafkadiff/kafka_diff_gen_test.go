package kafkadiff

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaVersions are the versions of each API that may be sent.
type kafkaVersions map[int16][2]int16

// tourKafka makes everything succeed, each request in the version that is the nearest to the given one.
func tourKafka(versions kafkaVersions, version int16) []kafkaStep {
	const topic, group = "§a", "§g"
	first := int32(0)
	reqs := []kmsg.Request{
		kafkaApiVersions(),
		kafkaCreate(topic, 2, 1, "retention.ms", "100000"),
		kafkaMetadata(topic), kafkaMetadata(),
		kmsg.NewPtrDescribeClusterRequest(),
		kafkaInitProducer(-1, -1),
		kafkaProduce(-1, topic, 0, kafkaBatch{records: 3}.bytes()),
		kafkaProduce(1, topic, 1, kafkaBatch{records: 2, pid: -100}.bytes()),
		kafkaFetch(topic, 0, 1), kafkaFetch(topic, 1, 0),
		kafkaListOffsets(topic, 0, -1, -1), kafkaListOffsets(topic, 0, -2, -1), kafkaListOffsets(topic, 0, kafkaTime+1, -1),
		kafkaLeaderEpoch(topic, 0, -1, first),
		kafkaFindCoordinator(group, 0),
		kafkaCommit(group, "", -1, topic, 0, 2, new("note")),
		kafkaOffsets(group, false, topic),
		kafkaOffsetDelete(group, topic, 0),
		kafkaJoin(group, "", "range"), kafkaJoin(group, "‹0›", "range"),
		kafkaSync(group, "‹0›", -100, "‹0›"),
		kafkaHeartbeat(group, "‹0›", -100),
		kafkaCommit(group, "‹0›", -100, topic, 1, 1, nil),
		kafkaDescribeGroups(group), kmsg.NewPtrListGroupsRequest(),
		kafkaLeave(group, "‹0›"),
		kafkaDeleteGroups(group),
		kafkaDeleteRecords(topic, 0, 2),
		kafkaIncrementalConfigs(kmsg.ConfigResourceTypeTopic, topic, 0, "retention.ms", new("200000")),
		kafkaDescribeConfigs(kmsg.ConfigResourceTypeTopic, topic, true, "retention.ms", "max.message.bytes"),
		kafkaDescribeConfigs(kmsg.ConfigResourceTypeTopic, topic, true), // all
		kafkaAlterConfigs(kmsg.ConfigResourceTypeTopic, topic, false, "retention.ms", "300000"),
		kafkaIncrementalConfigs(kmsg.ConfigResourceTypeBroker, "", 0, "log.retention.ms", new("400000")),
		kafkaAlterConfigs(kmsg.ConfigResourceTypeBroker, "1", false, "log.retention.ms", " 500000", "min.insync.replicas", "1"),
		kafkaDescribeConfigs(kmsg.ConfigResourceTypeBroker, "", true),
		kafkaDescribeConfigs(kmsg.ConfigResourceTypeBroker, "1", true, "log.retention.ms", "min.insync.replicas", "message.max.bytes", "num.partitions"),
		kafkaDescribeConfigs(kmsg.ConfigResourceTypeTopic, topic, true, "retention.ms", "min.insync.replicas"),
		kafkaCreatePartitions(topic, 3, false),
		kafkaElect(0, ""),
		kafkaDelete(topic),
	}
	if version >= 5 { // a static member comes back without its id
		static := func() kmsg.Request {
			r := kafkaJoin("§static", "", "range")
			r.InstanceID = new("§i")
			return r
		}
		reqs = append(reqs, static(), kafkaSync("§static", "‹0›", -100, "‹0›"), static(), kafkaSync("§static", "‹0›", -100), kafkaLeave("§static", "‹0›"))
	}
	return stepsNear(versions, version, 0, reqs...)
}

// tourKafkaNew does the same for what came after Kafka 2.8, and for transactions. Older judges have only markers and ListOffsets 0 to decide.
func tourKafkaNew(versions kafkaVersions, version int16, newest bool) []kafkaStep {
	const topic = "§b"
	steps := stepsNear(versions, version, 0, kafkaCreate(topic, 2, 1), kafkaInitProducer(-1, -1), kafkaMarker(0, topic, 1, false))
	if !newest {
		return append(steps, stepsNear(versions, version, 0, kafkaListOffsets(topic, 0, -3, -1), kafkaListOffsets(topic, 9, -1, -1))...)
	}
	expects := kafkaApiVersions().(*kmsg.ApiVersionsRequest)
	expects.ClusterID, expects.NodeID = new("‹cluster›"), 1
	return slices.Concat(steps, tourTxns(versions, version, topic), tourConsumers(versions, version, topic), tourSession(versions, version, topic),
		stepsNear(versions, version, 0, expects, kafkaDescribeTopics(1, topic), kafkaListOffsets(topic, 0, -3, -1)))
}

// stepsNear has a slot send requests, each in the version that is the nearest to the given one.
func stepsNear(versions kafkaVersions, version int16, slot int, reqs ...kmsg.Request) []kafkaStep {
	steps := make([]kafkaStep, len(reqs))
	for i, r := range reqs {
		v := versions[r.Key()]
		r.SetVersion(min(max(version, v[0]), v[1]))
		steps[i] = kafkaStep{slot: slot, req: r}
	}
	return steps
}

// kafkaGen draws sequences.
type kafkaGen struct {
	diffGen
	versions kafkaVersions
	members  map[string]map[int]bool // slots that are probably members, by group
	alone    bool                    // the sequence has the brokers for itself, and may change their configuration
	synced   bool                    // members sync at once: a group that has not is gone with its coordinator
	steps    []kafkaStep
	begun    map[int]bool // slots that have probably become a producer or a member, or have a session
	modern   bool         // transactions have an epoch each, and sessions name topics by id
}

// generateKafka draws a sequence of about n requests. For the newest judge, half of all dwell on transactions, the consumer protocol or
// fetch sessions.
func generateKafka(versions kafkaVersions, seed uint64, n int, newest bool) []kafkaStep {
	g := &kafkaGen{versions: versions, members: map[string]map[int]bool{}, alone: seed%8 == 0}
	g.rng = rand.New(rand.NewPCG(seed, 12))
	if g.chance(90) {
		g.add(0, kafkaCreate("§a", 2, 1))
	}
	g.begun, g.modern = map[int]bool{}, g.chance(50)
	theme := g.draw
	if newest && g.chance(50) {
		theme = pick(g2(g), g.transactions, g.transactions, g.consumers, g.consumers, g.session)
	}
	for len(g.steps) < n {
		pick(g2(g), g.draw, theme, theme)()
	}
	return g.steps
}

// add sends a request in a version drawn at random.
func (g *kafkaGen) add(slot int, req kmsg.Request) *kafkaStep {
	return g.addIn(slot, req, 0, math.MaxInt16)
}

// addIn draws among the versions from first to last.
func (g *kafkaGen) addIn(slot int, req kmsg.Request, first, last int16) *kafkaStep {
	v := g.versions[req.Key()]
	v = [2]int16{max(v[0], first), min(v[1], last)}
	req.SetVersion(v[0] + int16(g.rng.IntN(int(v[1]-v[0])+1)))
	g.steps = append(g.steps, kafkaStep{slot: slot, req: req})
	return &g.steps[len(g.steps)-1]
}

func (g *kafkaGen) topic() string {
	if g.chance(4) {
		return pick(g2(g), "", ".", "..", "no such", "§x/y", "§none")
	}
	return pick(g2(g), "§a", "§a", "§a", "§b", "§c")
}

func (g *kafkaGen) partition() int32 { return pick[int32](g2(g), 0, 0, 0, 0, 1, 1, 2, 7, -1) }
func (g *kafkaGen) group() string    { return pick(g2(g), "§g", "§g", "§g", "§h", "§h") }
func (g *kafkaGen) epoch() int32     { return pick[int32](g2(g), -1, -1, -1, -1, 0, 0, 1, 5, -2) }
func (g *kafkaGen) offset() int64    { return pick[int64](g2(g), 0, 0, 1, 2, 3, 5, 8, 100, -1, -2) }

// diffGen is the source of a generator's random choices.
type diffGen struct{ rng *rand.Rand }

func (g *diffGen) chance(percent int) bool { return g.rng.IntN(100) < percent }

func pick[T any](g *diffGen, of ...T) T { return of[g.rng.IntN(len(of))] }

func g2(g *kafkaGen) *diffGen { return &g.diffGen }

func (g *kafkaGen) draw() {
	slot := g.rng.IntN(3)
	switch n := g.rng.IntN(100); {
	case n < 18:
		g.produce(slot)
	case n < 32:
		g.add(slot, g.fetch())
	case n < 40:
		g.add(slot, kafkaListOffsets(g.topic(), g.partition(), pick[int64](g2(g), -1, -2, -1, -2, kafkaTime, kafkaTime+1, kafkaTime+3, kafkaTime+100, 0, -3, -3, -3, -4, -5, -6, -9), g.epoch()))
	case n < 44:
		g.metadata(slot)
	case n < 47:
		g.add(slot, kafkaLeaderEpoch(g.topic(), g.partition(), g.epoch(), g.epoch()))
	case n < 62:
		g.topics(slot)
		g.allBeat()
	case n < 72:
		g.offsets(slot)
	case n < 90:
		g.groups(slot)
	case n < 96: // those of brokers change what the rest is answered
		g.configs(slot)
	default:
		g.cluster(slot)
	}
}

// cluster draws a question about brokers, or a page of topics.
func (g *kafkaGen) cluster(slot int) {
	switch g.rng.IntN(5) {
	case 0:
		r := kafkaApiVersions().(*kmsg.ApiVersionsRequest)
		r.ClusterID, r.NodeID = pick(g2(g), nil, new("‹cluster›"), new("‹cluster›"), new("another")), pick[int32](g2(g), -1, 1, 1, 2)
		if g.add(slot, r); g.chance(50) {
			r.Version = g.versions[r.Key()][1]
		}
	case 1:
		r := kafkaDescribeCluster(g.chance(30)).(*kmsg.DescribeClusterRequest)
		r.EndpointType, r.IncludeFencedBrokers = pick[int8](g2(g), 1, 1, 1, 2, 0, 7), g.chance(50)
		g.add(slot, r)
	case 2:
		r := kafkaFindCoordinator(g.group(), pick[int8](g2(g), 0, 0, 0, 1, 2, 5)).(*kmsg.FindCoordinatorRequest)
		r.CoordinatorKeys = append(r.CoordinatorKeys, "§other", "")[:g.rng.IntN(4)]
		g.add(slot, r)
	default:
		r := kafkaDescribeTopics(2000)
		if g.chance(80) {
			r = kafkaDescribeTopics(pick[int32](g2(g), 0, 1, 2, 3, 2000), slices.Compact([]string{g.topic(), g.topic()})...)
		}
		if g.chance(40) {
			r.Cursor = &kmsg.DescribeTopicPartitionsRequestCursor{Topic: g.topic(), Partition: g.partition()}
		}
		g.add(slot, r)
	}
}

func (g *kafkaGen) produce(slot int) {
	if g.chance(15) {
		g.add(slot, kafkaInitProducer(-1, -1))
	}
	b := kafkaBatch{
		records: pick(g2(g), 1, 1, 2, 3, 5), at: int64(g.rng.IntN(20)), nullKeys: g.chance(20), damaged: g.chance(3),
	}
	if g.chance(5) {
		b.attributes = pick[int16](g2(g), 8, 16, 32, 5, 7)
	}
	if g.chance(30) {
		b.pid, b.epoch, b.sequence = -100-int64(slot), pick[int16](g2(g), 0, 0, 0, 0, 1), pick[int32](g2(g), 0, 0, 0, 1, 2, 3, 5)
	}
	acks := pick[int16](g2(g), -1, -1, -1, 1, 1, 0, 2)
	bytes := b.bytes()
	if g.chance(3) {
		bytes = pick(g2(g), []byte{}, bytes[:30], append(bytes, bytes...))
	}
	st := g.add(slot, kafkaProduce(acks, g.topic(), g.partition(), bytes))
	if acks == 0 {
		st.req.(*kmsg.ProduceRequest).Acks = 1
	}
}

func (g *kafkaGen) fetch() kmsg.Request {
	return kafkaFetch(g.topic(), g.partition(), g.offset(), func(r *kmsg.FetchRequest, p *kmsg.FetchRequestTopicPartition) {
		p.CurrentLeaderEpoch = g.epoch()
		r.IsolationLevel = pick[int8](g2(g), 0, 0, 1)
		if g.chance(10) {
			p.LastFetchedEpoch = pick[int32](g2(g), 0, 1)
		}
		if g.chance(10) {
			p.PartitionMaxBytes = pick[int32](g2(g), 0, 1, 70, 100)
		}
		if g.chance(5) {
			r.MaxBytes = pick[int32](g2(g), 0, 1, 70, 100)
		}
		if g.chance(3) {
			r.SessionID, r.SessionEpoch = 77, pick[int32](g2(g), 1, -1, 0)
		}
	})
}

func (g *kafkaGen) metadata(slot int) {
	r := kafkaMetadata().(*kmsg.MetadataRequest)
	if g.chance(70) {
		r = kafkaMetadata(g.topic(), "§b").(*kmsg.MetadataRequest)
	}
	r.AllowAutoTopicCreation = g.chance(50)
	r.IncludeTopicAuthorizedOperations, r.IncludeClusterAuthorizedOperations = g.chance(20), g.chance(20)
	if g.add(slot, r); len(r.Topics) == 0 && r.Version > 0 && g.chance(20) {
		r.Topics = []kmsg.MetadataRequestTopic{} // none
	}
	if r.Version >= 12 && g.chance(50) {
		for i, t := range r.Topics {
			r.Topics[i] = kmsg.MetadataRequestTopic{Topic: pick(g2(g), nil, new("")), TopicID: kafkaID(*t.Topic)}
		}
	}
}

func (g *kafkaGen) topics(slot int) {
	switch g.rng.IntN(10) {
	case 0, 1, 2, 3, 4:
		r := kafkaCreate(g.topic(), pick[int32](g2(g), 1, 1, 2, 3, -1, 0), pick[int16](g2(g), 1, 1, 1, -1, 2, 0), g.config()...)
		r.ValidateOnly = g.chance(10)
		if g.chance(10) {
			r.Topics[0].ReplicaAssignment = g.assignment()
			if g.chance(80) {
				r.Topics[0].NumPartitions, r.Topics[0].ReplicationFactor = -1, -1
			}
		}
		if g.chance(5) {
			r.Topics = append(r.Topics, r.Topics[0])
		}
		g.add(slot, r)
	case 5, 6:
		g.add(slot, kafkaDelete(g.topic()))
	case 7:
		g.add(slot, kafkaCreatePartitions(g.topic(), pick[int32](g2(g), 1, 2, 3, 4, 0, -1), g.chance(20)))
	case 8:
		g.add(slot, kafkaDeleteRecords(g.topic(), g.partition(), g.offset()))
	default:
		g.add(slot, kafkaElect(pick[int8](g2(g), 0, 0, 1), g.topic(), g.partition()))
	}
}

func (g *kafkaGen) assignment() []kmsg.CreateTopicsRequestTopicReplicaAssignment {
	var out []kmsg.CreateTopicsRequestTopicReplicaAssignment
	for i := range pick[int32](g2(g), 1, 2, 2) {
		a := kmsg.NewCreateTopicsRequestTopicReplicaAssignment()
		a.Partition, a.Replicas = i, pick(g2(g), []int32{1}, []int32{1}, []int32{1}, []int32{1, 1}, []int32{2}, nil)
		if g.chance(5) {
			a.Partition++
		}
		out = append(out, a)
	}
	return out
}

// config draws configurations of a topic: few, and half of the time none.
func (g *kafkaGen) config() []string {
	if g.chance(50) {
		return nil
	}
	return pick(g2(g),
		[]string{"cleanup.policy", "compact"}, []string{"cleanup.policy", "compact"}, []string{"cleanup.policy", "delete"}, []string{"cleanup.policy", "compact,delete"},
		[]string{"min.insync.replicas", "2"}, []string{"message.timestamp.type", "LogAppendTime"}, []string{"max.message.bytes", "100"},
		[]string{"retention.ms", "-1"}, []string{"retention.ms", "soon"}, []string{"retention.ms", "-5"}, []string{"no.such", "1"},
		[]string{"compression.type", "producer"}, []string{"segment.bytes", "2000000"}, []string{"min.insync.replicas", "0"}, []string{"cleanup.policy", "burn"},
	)
}

// brokers draws a request about the configuration of a broker, which the run takes back at its end.
func (g *kafkaGen) brokers(slot int) {
	const kind = kmsg.ConfigResourceTypeBroker
	name := pick(g2(g), "1", "1", "1", "", "", "", "2", "x")
	c := pick(g2(g),
		[]string{"log.retention.ms", "100000000"}, []string{"log.retention.ms", "200000000"}, []string{"log.retention.ms", "soon"}, []string{"log.retention.ms", "0"},
		[]string{"log.cleanup.policy", "compact"}, []string{"log.cleanup.policy", "delete"}, []string{"log.cleanup.policy", "compact,delete"}, []string{"log.cleanup.policy", "burn"},
		[]string{"min.insync.replicas", "2"}, []string{"min.insync.replicas", "0"}, []string{"log.message.timestamp.type", "LogAppendTime"},
		[]string{"message.max.bytes", "2000"}, []string{"compression.type", "producer"}, []string{"unclean.leader.election.enable", "TRUE"},
		[]string{"log.retention.hours", "5"}, []string{"num.partitions", "2"}, []string{"no.such", "1"},
	)
	switch g.rng.IntN(7) {
	case 0:
		g.add(slot, kafkaAlterConfigs(kind, name, g.chance(20), c...))
	case 1, 2, 3:
		value := &c[1]
		if g.chance(10) {
			value = nil
		}
		g.add(slot, kafkaIncrementalConfigs(kind, name, pick[kmsg.IncrementalAlterConfigOp](g2(g), 0, 0, 0, 1, 2, 3), c[0], value))
	case 4:
		g.add(slot, kafkaDescribeConfigs(kmsg.ConfigResourceTypeTopic, g.topic(), true, "retention.ms", "cleanup.policy", "min.insync.replicas", "message.timestamp.type"))
	default:
		g.add(slot, kafkaDescribeConfigs(kind, name, g.chance(50), c[0], "log.retention.ms", "log.cleanup.policy"))
	}
}

func (g *kafkaGen) configs(slot int) {
	if g.alone && g.chance(40) {
		g.brokers(slot)
		return
	}
	kind, name := kmsg.ConfigResourceTypeTopic, g.topic()
	if g.chance(5) {
		kind, name = kmsg.ConfigResourceType(pick[int8](g2(g), 0, 99)), pick(g2(g), "1", "x", "")
	}
	c := g.config()
	if c == nil {
		c = []string{"retention.ms", "1000000"}
	}
	if g.chance(8) {
		g.add(slot, g.twice(kind, name, c))
		g.allBeat()
		return
	}
	switch g.rng.IntN(5) {
	case 0:
		g.add(slot, kafkaAlterConfigs(kind, name, g.chance(20), c...))
	case 1, 2:
		value := &c[1]
		if g.chance(10) {
			value = nil
		}
		g.add(slot, kafkaIncrementalConfigs(kind, name, pick[kmsg.IncrementalAlterConfigOp](g2(g), 0, 0, 0, 1, 2, 3), c[0], value))
	default:
		g.add(slot, kafkaDescribeConfigs(kind, name, g.chance(30), c[0], "retention.ms", "cleanup.policy"))
	}
}

// twice draws a request that names a configuration twice, or a resource.
func (g *kafkaGen) twice(kind kmsg.ConfigResourceType, name string, c []string) kmsg.Request {
	configs := kafkaIncrementalConfigs(kind, name, 0, c[0], &c[1]).(*kmsg.IncrementalAlterConfigsRequest)
	resources := *configs
	resources.Resources = slices.Repeat(configs.Resources, 2)
	configs.Resources[0].Configs = slices.Repeat(configs.Resources[0].Configs, 2)
	return pick[kmsg.Request](g2(g), configs, &resources, kafkaAlterConfigs(kind, name, false, slices.Repeat(c, 2)...),
		kafkaCreate(g.topic(), 1, 1, "retention.ms", "1000000", "retention.ms", "2000000"))
}

func (g *kafkaGen) offsets(slot int) {
	group := g.group()
	member, generation := "", int32(-1)
	if g.chance(40) {
		member, generation = fmt.Sprintf("‹%d›", slot), pick[int32](g2(g), -100, -100, -100, 0, 9)
	}
	switch g.rng.IntN(10) {
	case 0, 1, 2, 3:
		g.add(slot, kafkaCommit(group, member, generation, g.topic(), g.partition(), g.offset(), pick(g2(g), nil, new(""), new("note"))))
	case 4, 5, 6:
		g.add(slot, kafkaOffsets(group, g.chance(20), g.topic()))
	case 7:
		r := kafkaOffsets(group, false).(*kmsg.OffsetFetchRequest) // all
		if g.add(slot, r); r.Version < 2 {
			r.Version = 2
		}
	default:
		g.add(slot, kafkaOffsetDelete(pick(g2(g), group, group, group, ""), g.topic(), g.partition()))
	}
}

func (g *kafkaGen) groups(slot int) {
	group, member := g.group(), fmt.Sprintf("‹%d›", slot)
	n := g.rng.IntN(20)
	if n >= 7 && n < 13 && g.chance(10) {
		group = ""
	}
	switch {
	case n < 7:
		g.rebalance(slot, group)
	case n < 10:
		g.add(slot, kafkaHeartbeat(group, pick(g2(g), member, member, "", "who"), pick[int32](g2(g), -100, -100, -100, 0, 9)))
	case n < 12:
		leaver := pick(g2(g), member, member, member, "", "who")
		if g.add(slot, kafkaLeave(group, leaver)); leaver == member {
			delete(g.members[group], slot) // else a join would wait for it
		}
	case n < 13:
		g.add(slot, kafkaSync(group, pick(g2(g), "", "who"), -100))
	case n < 16:
		r := kafkaDescribeGroups(group).(*kmsg.DescribeGroupsRequest)
		r.IncludeAuthorizedOperations = g.chance(20)
		g.add(slot, r)
	case n < 18:
		r := kmsg.NewPtrListGroupsRequest()
		if g.chance(40) {
			r.StatesFilter = []string{pick(g2(g), "Stable", "Empty", "stable", "none")}
		}
		g.add(slot, r)
	default:
		g.add(slot, kafkaDeleteGroups(group))
	}
}

// rebalance has a slot join a group, and the members that it has join again; then all get what they are assigned.
func (g *kafkaGen) rebalance(slot int, group string) {
	for name, members := range g.members {
		if members[slot] && name != group {
			return // a slot knows one member id
		}
	}
	if g.members[group] == nil {
		g.members[group] = map[int]bool{}
	}
	members := g.members[group]
	protocols := pick(g2(g), []string{"range"}, []string{"range", "sticky"})
	member := func(slot int) string { return fmt.Sprintf("‹%d›", slot) }
	join := kafkaJoin(group, member(slot), protocols...)
	if g.chance(7) { // refused
		if !members[slot] {
			join.MemberID = ""
		}
		switch n := g.rng.IntN(4); {
		case n == 0 && len(members) > 0: // else an empty group stays there
			join.Protocols = nil
		case n == 1 && len(members) > 0:
			join.ProtocolType = ""
		case n == 2:
			join.Group = ""
		default:
			join.SessionTimeoutMillis = 10
		}
		g.add(slot, join)
		return
	}
	if !members[slot] {
		join.MemberID = ""
		if g.add(slot, join); join.Version < 4 && len(members) > 0 {
			g.steps[len(g.steps)-1].pipe = true
		} else if join.Version >= 4 { // it has been given an id to join with
			g.add(slot, kafkaJoin(group, member(slot), protocols...)).pipe = len(members) > 0
		}
	} else {
		g.add(slot, join).pipe = len(members) > 1
	}
	for other := range 3 {
		if members[other] && other != slot {
			g.add(other, kafkaJoin(group, member(other), "range", "sticky")).pipe = true
		}
	}
	g.steps = append(g.steps, kafkaStep{})
	if members[slot] = true; g.chance(10) && !g.synced {
		return
	}
	for n := range 3 {
		if members[n] {
			g.add(n, kafkaSync(group, member(n), -100, member(0), member(1), member(2))).pipe = true
		}
	}
	g.steps = append(g.steps, kafkaStep{})
}
