package api

import (
	"encoding/binary"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/internal/base/timer"
	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
)

// produceOp is a Produce request whose partitions complete one by one.
type produceOp struct {
	cl     *call
	resp   kmsg.ProduceResponse
	cold   bulkio.Group // appends that wait for the disk; the handler owns it
	budget codec.Budget // bounds what the request's batches decompress to

	mu      sync.Mutex
	left    int  // pending partitions, plus one for the handler itself
	replied bool // the timeout has sent the response
	timer   *pause.Timer
}

// pendingCode marks a partition whose append has not completed. It is not a code of the protocol.
const pendingCode = 1<<15 - 1

// produceVersionMin is the first version with record batches. Earlier ones carry formats 0 and 1, which are refused.
const produceVersionMin = 3

const produceHintsVersion = 10 // an error names the current leader

// produceTimeoutMax bounds the timeout that a client may ask for.
const produceTimeoutMax = 10 * time.Minute

// produce handles Produce. It appends every partition's batch at once, in order, and responds when all are replicated
// as acks demands, or at the timeout. acks=0 gets no response: as in Kafka, a failure closes the connection instead.
func (s *Server) produce(cl *call, req *kmsg.ProduceRequest) {
	op := &produceOp{cl: cl, left: 1}
	cl.inline = false
	onePartition := len(req.Topics) == 1 && len(req.Topics[0].Partitions) == 1
	// Waking a goroutine takes longer than a small write. It pays only under load, when the goroutine finds more to do.
	cl.eager = s.producing.Add(1) == 1 && !cl.nextRequestArrived && req.Acks == -1 && onePartition

	refuse := kerr.None
	switch {
	case cl.version < produceVersionMin:
		refuse = kerr.UnsupportedVersion
	case req.TransactionID == nil && transactional(req):
		refuse = kerr.TransactionalIDAuthorizationFailed
	case req.TransactionID != nil && severalProducers(req):
		refuse = kerr.InvalidProducerIDMapping
	}

	op.resp.Topics = make([]kmsg.ProduceResponseTopic, len(req.Topics))
	at := 0 // the partition's index in joined
	for i := range req.Topics {
		rt, out := &req.Topics[i], &op.resp.Topics[i]
		*out = kmsg.NewProduceResponseTopic()
		out.Topic = cl.keepString(rt.Topic)
		if cl.version >= apimsg.ProduceIDsVersion {
			out.Topic = apimsg.TopicName(s.backend.Metadata.Image(), rt.TopicID)
			out.TopicID = rt.TopicID
		}
		out.Partitions = make([]kmsg.ProduceResponseTopicPartition, len(rt.Partitions))
		op.left += len(rt.Partitions)
	}
	op.cold.Expect(op.left - 1)

	var joined []*backend.Joined
	if req.TransactionID != nil && refuse == kerr.None && transactional(req) {
		joined = op.join(s, req)
	}
	for i := range req.Topics {
		rt, out := &req.Topics[i], &op.resp.Topics[i]
		for j := range rt.Partitions {
			var join *backend.Joined
			if joined != nil {
				join = joined[at]
			}
			at++
			op.append(s, out, &rt.Partitions[j], &out.Partitions[j], req.Acks, refuse, join)
		}
	}
	op.cold.Wait()

	op.mu.Lock()
	op.left--
	if op.left == 0 {
		op.mu.Unlock()
		cl.inline = true
		op.respond(req.Acks)
		return
	}
	timeout := min(time.Duration(req.TimeoutMillis)*time.Millisecond, produceTimeoutMax)
	op.timer = cl.conn.running().AfterFunc(max(timeout, timer.Soonest), op.expire)
	op.mu.Unlock()
}

// transactional reports whether a batch of the request belongs to a transaction.
func transactional(req *kmsg.ProduceRequest) bool {
	const lengthAt, lengthEnd, attributesAt, flag = 8, 12, 21, 1 << 4
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			b := req.Topics[i].Partitions[j].Records
			if len(b) > attributesAt+1 && int64(int32(binary.BigEndian.Uint32(b[lengthAt:]))) <= int64(len(b)-lengthEnd) && b[attributesAt+1]&flag != 0 {
				return true
			}
		}
	}
	return false
}

// append appends one partition's batch. join is nil for a batch outside of transactions.
func (op *produceOp) append(s *Server, topic *kmsg.ProduceResponseTopic, rp *kmsg.ProduceRequestTopicPartition, out *kmsg.ProduceResponseTopicPartition, acks int16, refuse kerr.Code, join *backend.Joined) {
	*out = kmsg.NewProduceResponseTopicPartition()
	out.Partition = rp.Partition
	out.ErrorCode = pendingCode
	done := func(r backend.AppendResult) { op.done(out, r, acks) }

	if refuse == kerr.None && join != nil {
		refuse = join.Code
	}
	var p backend.Partition
	if refuse == kerr.None {
		p, refuse = op.target(s, topic, rp, acks)
	}
	if refuse == kerr.None && topic.Topic == delay.Topic {
		if r := s.backend.Queues.CheckDelayed(rp.Records, op.cl); r.Code != kerr.None {
			r.BaseOffset = -1
			r.LogAppendTime = -1
			r.LogStart = -1
			done(r)
			return
		}
	}
	if refuse == kerr.None && s.cfg.MemoryFull != nil {
		// Brokers go on moving delayed messages and dead letters: their queues could not be emptied otherwise.
		if why := s.cfg.MemoryFull(len(rp.Records)); why != "" && !op.cl.fromQueues() {
			done(backend.AppendResult{Code: kerr.PolicyViolation, Message: why, BaseOffset: -1, LogAppendTime: -1, LogStart: -1})
			return
		}
	}

	switch {
	case refuse != kerr.None:
		done(backend.AppendResult{Code: refuse, BaseOffset: -1, LogAppendTime: -1, LogStart: -1})
	case p.Cold(len(rp.Records)):
		cold := p // capturing p, which is assigned twice, would move it to the heap on every append
		op.cold.Go(func() { appendJoined(cold, join, rp.Records, &op.budget, acks, done) })
	case op.cl.eager && join == nil && len(rp.Records) < coalesceBytes:
		p.AppendAlone(rp.Records, &op.budget, acks, done)
	default:
		appendJoined(p, join, rp.Records, &op.budget, acks, done)
	}
}

func appendJoined(p backend.Partition, join *backend.Joined, records []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	if join != nil {
		p.AppendTxn(*join, records, budget, acks, done)
	} else {
		p.Append(records, budget, acks, done)
	}
}

// target returns the partition that a batch is for, or nil and the reason why the request may not append to it.
func (op *produceOp) target(s *Server, topic *kmsg.ProduceResponseTopic, rp *kmsg.ProduceRequestTopicPartition, acks int16) (backend.Partition, kerr.Code) {
	byID := op.cl.version >= apimsg.ProduceIDsVersion
	if byID && topic.Topic == "" {
		return nil, kerr.UnknownTopicID
	}
	if code := s.checkTopicChange(topic.Topic, appendTo).Code; code != kerr.None {
		return nil, code
	}
	p, code := s.findPartition(partitionRef{topicRef{topic.Topic, topic.TopicID}, rp.Partition}, byID)
	if p == nil {
		return nil, code
	}
	if code = checkProduced(rp.Records, op.cl.version); code == kerr.None && (acks < -1 || acks > 1) {
		code = kerr.InvalidRequiredAcks
	}
	if code != kerr.None {
		return nil, code
	}
	return p, kerr.None
}

// produceZstdVersion is the first version whose clients know zstd (KIP-110).
const produceZstdVersion = 7

// checkProduced checks that records are exactly one batch, in a codec that the version allows. The log checks the rest.
func checkProduced(records []byte, version int16) kerr.Code {
	const lengthAt, lengthEnd, codecAt, codecMask, zstd = 8, 12, 22, 7, 4
	switch {
	case len(records) <= codecAt, int64(int32(binary.BigEndian.Uint32(records[lengthAt:]))) != int64(len(records)-lengthEnd):
		return kerr.InvalidRecord
	case records[codecAt]&codecMask == zstd && version < produceZstdVersion:
		return kerr.UnsupportedCompressionType
	}
	return kerr.None
}

// done records one partition's result.
func (op *produceOp) done(out *kmsg.ProduceResponseTopicPartition, r backend.AppendResult, acks int16) {
	op.mu.Lock()
	if op.replied {
		op.mu.Unlock()
		return
	}
	out.ErrorCode = int16(r.Code)
	out.BaseOffset = r.BaseOffset
	out.LogAppendTime = r.LogAppendTime
	out.LogStartOffset = r.LogStart
	if r.Message != "" {
		out.ErrorMessage = new(r.Message)
	}

	for _, at := range r.Records {
		out.ErrorRecords = append(out.ErrorRecords, kmsg.ProduceResponseTopicPartitionErrorRecord{RelativeOffset: at})
	}
	if r.Code != kerr.None {
		out.BaseOffset = -1
	}
	op.left--
	last := op.left == 0
	timer := op.timer
	op.mu.Unlock()
	if last {
		if timer != nil {
			timer.Stop()
		}
		op.respond(acks)
	}
}

// expire responds with a timeout for the pending partitions. Their batches may or may not be replicated.
func (op *produceOp) expire() {
	op.mu.Lock()
	if op.left == 0 {
		op.mu.Unlock()
		return
	}
	op.replied = true
	for i := range op.resp.Topics {
		for j := range op.resp.Topics[i].Partitions {
			if p := &op.resp.Topics[i].Partitions[j]; p.ErrorCode == pendingCode {
				p.ErrorCode = int16(kerr.RequestTimedOut)
				p.BaseOffset = -1
			}
		}
	}
	op.mu.Unlock()
	op.respond(-1)
}

// respond sends the response. No other goroutine uses it any more.
func (op *produceOp) respond(acks int16) {
	op.cl.conn.server.producing.Add(-1)
	if acks != 0 {
		if op.cl.version >= produceHintsVersion {
			op.hintLeaders()
		}
		op.cl.reply(&op.resp)
		return
	}
	for i := range op.resp.Topics {
		for j := range op.resp.Topics[i].Partitions {
			if code := op.resp.Topics[i].Partitions[j].ErrorCode; code != 0 {
				op.cl.conn.close()
			}
		}
	}
	op.cl.replyNothing()
}

// hintLeaders names the leaders of the partitions that this broker does not lead.
func (op *produceOp) hintLeaders() {
	hints := leaderHints{c: op.cl.conn}
	for i := range op.resp.Topics {
		t := &op.resp.Topics[i]
		for j := range t.Partitions {
			if p := &t.Partitions[j]; p.ErrorCode == int16(kerr.NotLeaderOrFollower) {
				p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = hints.leader(topicRef{name: t.Topic}, p.Partition, kerr.NotLeaderOrFollower)
			}
		}
	}
	for _, b := range hints.brokers {
		op.resp.Brokers = append(op.resp.Brokers, kmsg.ProduceResponseBroker(b))
	}
}

const (
	// produceAbortableVersion is the first version whose clients know TRANSACTION_ABORTABLE.
	produceAbortableVersion = 11
	// produceJoinsVersion is the first version in which a partition's first batch adds it to the transaction.
	produceJoinsVersion = 12
)

// txnOf returns the header of a partition's batch, if that belongs to a transaction.
func txnOf(records []byte) (batch.Header, bool) {
	h, err := batch.ParseHeader(records)
	return h, err == nil && h.IsTransactional() && h.IsIdempotent()
}

// severalProducers reports whether a request has transactional batches of more than one producer.
func severalProducers(req *kmsg.ProduceRequest) bool {
	var one *batch.Header
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			h, ok := txnOf(req.Topics[i].Partitions[j].Records)
			otherProducer := one != nil && (one.ProducerID != h.ProducerID || one.ProducerEpoch != h.ProducerEpoch)
			if ok && otherProducer {
				return true
			}
			if ok {
				one = &h
			}
		}
	}
	return false
}

// join adds the request's partitions to the producer's transaction, concurrently. It waits for the results, because
// batches must be appended in request order. It returns one for each partition, nil if the batch is not transactional.
func (op *produceOp) join(s *Server, req *kmsg.ProduceRequest) []*backend.Joined {
	type result struct {
		at     int
		joined backend.Joined
	}
	joined := make([]*backend.Joined, op.left)
	responses := make(chan result, op.left)
	txn := backend.Txn{
		ID: strings.Clone(*req.TransactionID), Add: op.cl.version >= produceJoinsVersion, Abortable: op.cl.version >= produceAbortableVersion,
	}
	at, requested := 0, 0

	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			rp, here := &req.Topics[i].Partitions[j], at
			at++
			h, ok := txnOf(rp.Records)
			if !ok {
				continue
			}
			p, code := op.target(s, &op.resp.Topics[i], rp, req.Acks)
			if p == nil {
				joined[here] = &backend.Joined{Code: code}
				continue
			}
			one := txn
			one.Producer = h.ProducerID
			one.ProducerEpoch = h.ProducerEpoch
			one.Sequence = h.BaseSequence
			requested++
			p.Join(&one, func(j backend.Joined) { responses <- result{here, j} })
		}
	}

	for range requested {
		select {
		case a := <-responses:
			joined[a.at] = &a.joined
		case <-s.ctx.Done():
			for i := range joined {
				joined[i] = &backend.Joined{Code: kerr.NotLeaderOrFollower}
			}
			return joined
		}
	}
	return joined
}

// fromQueues reports whether a Produce request has the client id with which a broker writes for its queues.
func (cl *call) fromQueues() bool {
	return strings.HasPrefix(cl.clientID, "broker-") && isBrokerID(cl.clientID)
}
