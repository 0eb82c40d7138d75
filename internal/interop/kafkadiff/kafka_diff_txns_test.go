package kafkadiff

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaTxnSlot is the first of three slots that are transactional producers. The first two have the same id, and fence each other.
const kafkaTxnSlot = 8

// kafkaTxn makes the requests of a slot's producer.
type kafkaTxn struct {
	id       string
	producer int64
	epoch    int16
}

func kafkaTxnOf(slot int) kafkaTxn {
	return kafkaTxn{[]string{"§t", "§t", "§v"}[slot-kafkaTxnSlot], -100 - int64(slot), kafkaLast}
}

func kafkaInitTxns(id string) *kmsg.InitProducerIDRequest {
	return &kmsg.InitProducerIDRequest{TransactionalID: &id, TransactionTimeoutMillis: 900_000, ProducerID: -1, ProducerEpoch: -1}
}

func (x kafkaTxn) addPartitions(verify bool, topic string, partitions ...int32) kmsg.Request {
	return &kmsg.AddPartitionsToTxnRequest{
		TransactionalID: x.id, ProducerID: x.producer, ProducerEpoch: x.epoch, Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: topic, Partitions: partitions}},
		Transactions: []kmsg.AddPartitionsToTxnRequestTransaction{{
			TransactionalID: x.id, ProducerID: x.producer, ProducerEpoch: x.epoch, VerifyOnly: verify,
			Topics: []kmsg.AddPartitionsToTxnRequestTransactionTopic{{Topic: topic, Partitions: partitions}},
		}},
	}
}

func (x kafkaTxn) produce(topic string, partition, sequence int32) kmsg.Request {
	b := kafkaBatch{records: 1, attributes: 16, pid: x.producer, epoch: x.epoch, sequence: sequence}
	r := kafkaProduce(-1, topic, partition, b.bytes()).(*kmsg.ProduceRequest)
	r.TransactionID = &x.id
	return r
}

func (x kafkaTxn) addOffsets(group string) kmsg.Request {
	return &kmsg.AddOffsetsToTxnRequest{TransactionalID: x.id, ProducerID: x.producer, ProducerEpoch: x.epoch, Group: group}
}

func (x kafkaTxn) commitOffset(group, topic string, partition int32, offset int64) *kmsg.TxnOffsetCommitRequest {
	return &kmsg.TxnOffsetCommitRequest{
		TransactionalID: x.id, ProducerID: x.producer, ProducerEpoch: x.epoch, Group: group, Generation: -1,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{
			Topic: topic, TopicID: kafkaID(topic), Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Partition: partition, Offset: offset, LeaderEpoch: -1}},
		}},
	}
}

func (x kafkaTxn) end(commit bool) kmsg.Request {
	return &kmsg.EndTxnRequest{TransactionalID: x.id, ProducerID: x.producer, ProducerEpoch: x.epoch, Commit: commit}
}

// kafkaMarker ends the transaction of a slot's producer in one partition, as Kafka's tool does with one that hangs.
func kafkaMarker(slot int, topic string, partition int32, commit bool) kmsg.Request {
	return &kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{{
		ProducerID: -100 - int64(slot), ProducerEpoch: kafkaLast, Committed: commit,
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: topic, Partitions: []int32{partition}}},
	}}}
}

func kafkaDescribeTxn(id string) kmsg.Request {
	return &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{id}}
}

func kafkaDescribeProducers(topic string, partition int32) kmsg.Request {
	return &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: topic, Partitions: []int32{partition}}}}
}

func kafkaFetchCommitted(topic string, partition int32, offset int64) kmsg.Request {
	return kafkaFetch(topic, partition, offset, func(r *kmsg.FetchRequest, _ *kmsg.FetchRequestTopicPartition) { r.IsolationLevel = 1 })
}

func tourTxns(versions kafkaVersions, version int16, topic string) []kafkaStep {
	x := kafkaTxnOf(kafkaTxnSlot)
	return stepsNear(versions, version, kafkaTxnSlot,
		kafkaFindCoordinator(x.id, 1), kafkaInitTxns(x.id), x.addPartitions(false, topic, 0), x.produce(topic, 0, kafkaLast),
		x.addOffsets("§h"), x.commitOffset("§h", topic, 0, 1), kafkaOffsets("§h", true, topic), kafkaFetchCommitted(topic, 0, 0),
		kafkaDescribeTxn(x.id), kmsg.NewPtrListTransactionsRequest(), kafkaDescribeProducers(topic, 0),
		x.end(version%2 == 0), kafkaOffsets("§h", true, topic), kafkaFetchCommitted(topic, 0, 0))
}

// addTxn sends a request in a version of the sequence's protocol; the modern one (KIP-890) begins with the given version.
func (g *kafkaGen) addTxn(slot int, req kmsg.Request, modern int16) {
	if g.modern {
		g.addIn(slot, req, modern, math.MaxInt16)
	} else {
		g.addIn(slot, req, 0, modern-1)
	}
}

// transactions draws what a transactional producer sends, or a look at what it has done.
func (g *kafkaGen) transactions() {
	slot := kafkaTxnSlot + pick(g2(g), 0, 0, 0, 0, 0, 2, 2)
	if g.chance(4) {
		slot = kafkaTxnSlot + 1
	}
	x, topic, partition := kafkaTxnOf(slot), "§a", g.rng.Int32N(2)
	if !g.begun[slot] {
		g.begun[slot] = true
		g.add(slot, kafkaInitTxns(x.id))
	}
	if g.chance(15) {
		topic, partition = g.topic(), g.partition()
	}
	if g.chance(10) {
		pick(g2(g), func() { x.epoch-- }, func() { x.epoch++ }, func() { x.id = pick(g2(g), "", "§t", "§v", "§none") })()
	}
	switch n := g.rng.IntN(100); {
	case n < 7:
		r := kafkaInitTxns(x.id)
		if g.chance(50) {
			r.ProducerID, r.ProducerEpoch = x.producer, x.epoch
		} else if g.chance(30) {
			r.TransactionTimeoutMillis = pick[int32](g2(g), 0, -1, 900_001)
		}
		g.add(slot, r)
	case n < 33:
		if !g.modern && g.chance(85) {
			g.addIn(slot, x.addPartitions(false, topic, partition), 0, 3)
		}
		sequence := kafkaLast + pick[int32](g2(g), 0, 0, 0, 0, 0, 0, 0, 0, -1, 1)
		if x.epoch > kafkaLast { // Apache would refuse higher sequences than that of this batch, though no producer can have sent it
			sequence = 50
		}
		g.addTxn(slot, x.produce(topic, partition, sequence), 12)
	case n < 37:
		g.addTxn(slot, x.addPartitions(g.chance(50), topic, partition, partition+1), 5)
	case n < 47:
		r := x.commitOffset(g.group(), topic, partition, g.offset())
		if !g.modern && g.chance(85) {
			g.add(slot, x.addOffsets(r.Group))
		}
		if g.chance(15) {
			r.MemberID, r.Generation = pick(g2(g), "‹0›", "who"), pick[int32](g2(g), 1, 9)
		}
		g.addTxn(slot, r, 5)
	case n < 67:
		g.addTxn(slot, x.end(g.chance(50)), 5)
	case n < 68:
		g.add(slot, kafkaMarker(slot, topic, partition, g.chance(30)))
	default:
		g.add(slot, g.lookAtTxns(x, topic, partition))
	}
}

func (g *kafkaGen) lookAtTxns(x kafkaTxn, topic string, partition int32) kmsg.Request {
	list := kmsg.NewPtrListTransactionsRequest()
	list.StateFilters = pick(g2(g), nil, nil, []string{"Ongoing"}, []string{"Empty", "CompleteAbort", "none"})
	list.ProducerIDFilters = pick(g2(g), nil, []int64{x.producer})
	list.DurationFilterMillis = pick[int64](g2(g), -1, -1, 3_600_000)
	list.TransactionalIDPattern = pick(g2(g), nil, new(""), new("§.*"), new("§t"), new("t"), new("("))
	stable := kafkaListOffsets(topic, partition, pick(g2(g), -1, -1, kafkaTime), -1).(*kmsg.ListOffsetsRequest)
	stable.IsolationLevel = 1
	fetch := kafkaFetchCommitted(topic, partition, pick[int64](g2(g), 0, 0, 1, 2))
	return pick[kmsg.Request](g2(g), list, stable, fetch, fetch, kafkaDescribeTxn(x.id), kafkaDescribeProducers(topic, partition), kafkaOffsets(g.group(), g.chance(70), topic))
}
