package kafkadiff

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"reflect"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// kafkaStep is one request of a sequence. Its fields hold marks where every broker has names of its own:
//
//	§name           a topic, group or instance, whose names begin with what the run is called
//	‹n›             in a string: the member id that slot n was given last
//	[16]byte{1, c}  the id of topic §c
//	[16]byte{2}     in a heartbeat: the partitions that the slot was assigned last
//	kafkaLast       in a generation, an epoch of a member or producer, a session's id: the one that the slot was given last; in a
//	                session's epoch and a batch's sequence: the one that is next. One more or less stands for as much more or less;
//	                a member's epoch less one for the one that it had before.
//	"‹cluster›"     the cluster's id
//	-100-n          in ProducerID, and in batches: the producer id that slot n was given last
type kafkaStep struct {
	slot int
	// broker is the id of whom to send it to, where there are several; 0: who leads the request's partition. Who coordinates a group
	// is always asked about it. A broker that is down is replaced by the next.
	broker int32
	req    kmsg.Request // nil: the answers that slots still wait for are read
	// pipe leaves the answer for a later step of the slot, or one without a request.
	pipe bool
	// noAnswer says that the broker does not answer: acks=0.
	noAnswer bool
}

const kafkaLast = -100

const kafkaPatience = 20 * time.Second

// kafkaSlot is a connection, and what was heard on it.
type kafkaSlot struct {
	addr                  string
	nc                    net.Conn
	in                    *bufio.Reader
	pending               []int // steps whose answers have not been read
	member                string
	gen                   int32
	genBefore             int32
	pid                   int64
	epoch                 int16
	session, sessionEpoch int32
	assigned              []kmsg.ConsumerGroupHeartbeatRequestTopic
}

// kafkaRun is a sequence on its way through one side.
type kafkaRun struct {
	side      *harness.KafkaSide
	barrier   string // the topic that tells it how far brokers are; no other run changes it meanwhile
	prefix    string
	steps     []kafkaStep
	slots     map[int]*kafkaSlot
	answers   []kmsg.Response // by step
	failures  []string        // instead of an answer
	routes    []kafkaRoute    // by step
	started   int64
	names     map[string]string                       // member ids and others, as they are shown
	pids      map[int64]string                        // producer ids
	ids       map[[16]byte]string                     // topic ids
	topics    map[string][16]byte                     // by name
	leaders   map[string]map[int32]kafkaLeaderOfEpoch // by topic and partition, as last heard
	sequences map[kafkaStream]int32                   // the next ones
	aborted   []int                                   // the steps in which InitProducerId had to be sent again
}

// kafkaStream is what a producer writes to one partition in one epoch.
type kafkaStream struct {
	producer  int64
	epoch     int16
	topic     [16]byte
	partition int32
}

type kafkaLeaderOfEpoch struct{ broker, epoch int32 }

const kafkaControl = 99 // the first slot of those that wait for what the others have changed, one for each broker

// newKafkaRun returns a sequence that is about to be sent. The prefix begins the names of its topics and groups.
func newKafkaRun(side *harness.KafkaSide, barrier, prefix string, steps []kafkaStep) *kafkaRun {
	return &kafkaRun{
		side: side, barrier: barrier, prefix: prefix, steps: steps, slots: map[int]*kafkaSlot{},
		answers: make([]kmsg.Response, len(steps)), failures: make([]string, len(steps)), started: time.Now().UnixMilli(),
		routes: make([]kafkaRoute, len(steps)), names: map[string]string{}, pids: map[int64]string{}, ids: map[[16]byte]string{}, topics: map[string][16]byte{},
		leaders: map[string]map[int32]kafkaLeaderOfEpoch{}, sequences: map[kafkaStream]int32{},
	}
}

// runKafka sends a sequence.
func runKafka(side *harness.KafkaSide, barrier, prefix string, steps []kafkaStep) *kafkaRun {
	r := newKafkaRun(side, barrier, prefix, steps)
	r.part(0, len(steps))
	r.end()
	return r
}

// part sends the steps from one on until before another, and reads all answers.
func (r *kafkaRun) part(from, to int) {
	for i := from; i < to; i++ {
		r.step(i)
	}
	r.collect()
}

func (r *kafkaRun) end() {
	r.clean()
	for _, s := range r.slots {
		s.drop()
	}
}

func (r *kafkaRun) slot(n int) *kafkaSlot {
	if r.slots[n] == nil {
		r.slots[n] = &kafkaSlot{gen: -1, pid: -1, epoch: -1}
	}
	return r.slots[n]
}

func (r *kafkaRun) step(i int) {
	st := &r.steps[i]
	if st.req == nil {
		r.collect()
		return
	}
	s := r.slot(st.slot)
	to := r.to(st)
	r.noteRoute(i, to)
	addr := r.side.Addrs[to-1]
	if !st.pipe || s.addr != addr {
		r.read(s)
	}
	s.reach(addr)
	req := r.resolve(s, st.req)
	if err := r.send(s, req); err != nil {
		r.failures[i] = "not sent"
		s.drop()
		return
	}
	if st.noAnswer {
		return
	}
	s.pending = append(s.pending, i)
	if !st.pipe {
		r.read(s)
		r.countProduced(req, r.answers[i])
		r.settle(req, r.answers[i])
		if x, ok := r.answers[i].(*kmsg.InitProducerIDResponse); ok && x.ErrorCode == 51 && r.send(s, req) == nil {
			r.aborted = append(r.aborted, i)
			s.pending = append(s.pending, i) // Apache has aborted what was open, and wants to be asked again; ours answers after that
			r.read(s)
		}
	} else if join, ok := st.req.(*kmsg.JoinGroupRequest); ok {
		r.awaitRebalance(s, r.prefix+strings.TrimPrefix(join.Group, "§"))
	}
}

// collect reads what is still to come.
func (r *kafkaRun) collect() {
	for n := range kafkaControl {
		if s := r.slots[n]; s != nil {
			r.read(s)
		}
	}
}

// reach has the slot connect to an address, unless it is connected there.
func (s *kafkaSlot) reach(addr string) {
	if s.addr != addr {
		s.drop()
		s.addr = addr
	}
}

func (s *kafkaSlot) drop() {
	if s.nc != nil {
		s.nc.Close()
		s.nc = nil
	}
	s.pending = nil
}

func (r *kafkaRun) send(s *kafkaSlot, req kmsg.Request) error {
	if s.nc == nil {
		nc, err := net.DialTimeout("tcp", s.addr, kafkaPatience)
		if err != nil {
			return err
		}
		s.nc, s.in = nc, bufio.NewReader(nc)
	}
	s.nc.SetDeadline(time.Now().Add(kafkaPatience))
	_, err := s.nc.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("diff")).AppendRequest(nil, req, int32(len(s.pending))))
	return err
}

// read reads the answers that a slot waits for.
func (r *kafkaRun) read(s *kafkaSlot) {
	for len(s.pending) > 0 {
		i := s.pending[0]
		resp, err := s.receive(r.steps[i].req)
		if err != nil {
			for _, i := range s.pending {
				r.failures[i] = "closed"
				if errors.Is(err, context.DeadlineExceeded) {
					r.failures[i] = "no answer"
				} else if !errors.Is(err, io.EOF) {
					r.failures[i] = err.Error()
				}
			}
			s.drop()
			return
		}
		s.pending = s.pending[1:]
		r.dropOthers(r.steps[i].req, resp)
		r.answers[i] = resp
		r.learn(s, r.steps[i].slot, resp)
	}
}

// receive reads one answer.
func (s *kafkaSlot) receive(req kmsg.Request) (kmsg.Response, error) {
	var size [4]byte
	if _, err := io.ReadFull(s.in, size[:]); err != nil {
		var timeout net.Error
		if errors.As(err, &timeout) && timeout.Timeout() {
			return nil, context.DeadlineExceeded
		}
		return nil, io.EOF
	}
	b := make([]byte, binary.BigEndian.Uint32(size[:]))
	if _, err := io.ReadFull(s.in, b); err != nil {
		return nil, io.EOF
	}
	resp := req.ResponseKind()
	b = b[4:]
	if resp.IsFlexible() && resp.Key() != int16(kmsg.ApiVersions) {
		b = b[1:]
	}
	if err := resp.ReadFrom(b); err != nil {
		return nil, fmt.Errorf("an answer that cannot be read: %w", err)
	}
	return resp, nil
}

// learn notes the names that a broker has given.
func (r *kafkaRun) learn(s *kafkaSlot, n int, resp kmsg.Response) {
	switch x := resp.(type) {
	case *kmsg.JoinGroupResponse:
		if x.MemberID != "" && r.names[x.MemberID] == "" {
			r.names[x.MemberID] = fmt.Sprintf("‹%d.%d›", n, len(r.names))
		}
		if x.ErrorCode == 0 || x.ErrorCode == 79 {
			s.member = x.MemberID
		}
		if x.ErrorCode == 0 {
			s.gen = x.Generation
		}
	case *kmsg.InitProducerIDResponse:
		if x.ErrorCode == 0 {
			s.pid, s.epoch = x.ProducerID, x.ProducerEpoch
			if r.pids[x.ProducerID] == "" {
				r.pids[x.ProducerID] = fmt.Sprintf("producer %d.%d", n, len(r.pids))
			}
		}
	case *kmsg.EndTxnResponse:
		if x.ErrorCode == 0 && x.Version >= 5 {
			s.epoch = x.ProducerEpoch
		}
	case *kmsg.FetchResponse:
		if x.SessionID != 0 && x.SessionID != s.session {
			s.session, s.sessionEpoch = x.SessionID, 0
		}
		if x.SessionID != 0 {
			s.sessionEpoch++
		}
	case *kmsg.ConsumerGroupHeartbeatResponse:
		if x.ErrorCode == 0 && x.MemberEpoch > 0 && x.MemberEpoch != s.gen {
			s.gen, s.genBefore = x.MemberEpoch, s.gen
		}
		if x.Assignment != nil {
			s.assigned = nil
			for _, t := range x.Assignment.Topics {
				s.assigned = append(s.assigned, kmsg.ConsumerGroupHeartbeatRequestTopic(t))
			}
		}
	case *kmsg.MetadataResponse:
		for _, t := range x.Topics {
			if t.Topic != nil {
				r.learnTopic(*t.Topic, t.TopicID)
				r.learnLeaders(*t.Topic, t.Partitions)
			}
		}
	}
}

func (r *kafkaRun) learnTopic(name string, id [16]byte) {
	if id == [16]byte{} || !strings.HasPrefix(name, r.prefix) || r.ids[id] != "" {
		return
	}
	r.topics[strings.TrimPrefix(name, r.prefix)] = id
	r.ids[id] = fmt.Sprintf("id %d of §%s", len(r.ids), strings.TrimPrefix(name, r.prefix))
}

// resolve returns the request with this broker's names in place of the marks.
func (r *kafkaRun) resolve(s *kafkaSlot, req kmsg.Request) kmsg.Request {
	out := kmsg.RequestForKey(req.Key())
	out.SetVersion(req.GetVersion())
	if err := out.ReadFrom(req.AppendTo(nil)); err != nil {
		panic(fmt.Sprintf("%T version %d: %v", req, req.GetVersion(), err))
	}
	r.resolveValue(s, reflect.ValueOf(out).Elem(), "")
	switch x := out.(type) {
	case *kmsg.ConsumerGroupHeartbeatRequest:
		if len(x.Topics) == 1 && x.Topics[0].TopicID == [16]byte{2} {
			x.Topics = append(x.Topics[:0], s.assigned...)
		}
	case *kmsg.ProduceRequest:
		r.resolveBatch(&x.Topics[0])
	}
	return out
}

func (r *kafkaRun) resolveValue(s *kafkaSlot, v reflect.Value, field string) {
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			r.resolveValue(s, v.Elem(), field)
		}
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[kmsg.Tags]() {
			return
		}
		for i := range v.NumField() {
			r.resolveValue(s, v.Field(i), v.Type().Field(i).Name)
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return
		}
		for i := range v.Len() {
			r.resolveValue(s, v.Index(i), field)
		}
	case reflect.Array:
		if id, ok := v.Interface().([16]byte); ok && id[0] == 1 && id[2] == 0 {
			v.Set(reflect.ValueOf(cmp.Or(r.topics[string(id[1])], [16]byte{9, id[1]})))
		}
	case reflect.String:
		v.SetString(r.resolveString(v.String()))
	case reflect.Int16, reflect.Int32:
		if off := v.Int() - kafkaLast; off >= -1 && off <= 1 {
			last := map[string]int32{
				"Generation": s.gen, "MemberEpoch": max(s.gen, 1), "ProducerEpoch": int32(s.epoch), "SessionID": s.session, "SessionEpoch": max(s.sessionEpoch, 1),
			}
			if v.SetInt(int64(last[field]) + off); off < 0 && (field == "Generation" || field == "MemberEpoch") {
				v.SetInt(int64(cmp.Or(max(s.genBefore, 0), 1000)))
			}
		}
	case reflect.Int64:
		if strings.HasPrefix(field, "ProducerID") && v.Int() <= -100 {
			v.SetInt(r.slot(int(-100 - v.Int())).pid)
		}
	}
}

func (r *kafkaRun) resolveString(text string) string {
	text = strings.ReplaceAll(text, "§", r.prefix)
	if !strings.Contains(text, "‹") {
		return text
	}
	text = strings.ReplaceAll(text, "‹cluster›", r.side.Cluster)
	for n := range 4 {
		if mark := fmt.Sprintf("‹%d›", n); strings.Contains(text, mark) {
			text = strings.ReplaceAll(text, mark, r.slot(n).member)
		}
	}
	return text
}

// Where the fields of a batch are.
const batchCRCAt, batchAttributesAt, batchProducerAt, batchEpochAt, batchSequenceAt, batchCountAt, batchRecordsAt = 17, 21, 43, 51, 53, 57, 61

// resolveBatch replaces the marks in the batch that is produced to a topic.
func (r *kafkaRun) resolveBatch(t *kmsg.ProduceRequestTopic) {
	b, be := t.Partitions[0].Records, binary.BigEndian
	if len(b) < batchRecordsAt {
		return
	}
	mark := int64(be.Uint64(b[batchProducerAt:]))
	if mark > -100 || mark < -200 {
		return
	}
	s := r.slot(int(-100 - mark))
	be.PutUint64(b[batchProducerAt:], uint64(s.pid))
	if epoch := int16(be.Uint16(b[batchEpochAt:])); epoch < -1 {
		be.PutUint16(b[batchEpochAt:], uint16(max(s.epoch+epoch-kafkaLast, 0)))
	}
	if sequence := int32(be.Uint32(b[batchSequenceAt:])); sequence < -1 {
		be.PutUint32(b[batchSequenceAt:], uint32(max(r.sequences[r.stream(t)]+sequence-kafkaLast, 0)))
	}
	be.PutUint32(b[batchCRCAt:], crc32.Checksum(b[batchAttributesAt:], crc32.MakeTable(crc32.Castagnoli)))
}

func (r *kafkaRun) stream(t *kmsg.ProduceRequestTopic) kafkaStream {
	p, be := &t.Partitions[0], binary.BigEndian
	topic := cmp.Or(t.TopicID, r.topics[strings.TrimPrefix(t.Topic, r.prefix)])
	return kafkaStream{int64(be.Uint64(p.Records[batchProducerAt:])), int16(be.Uint16(p.Records[batchEpochAt:])), topic, p.Partition}
}

// countProduced notes the sequence that follows a batch which was appended.
func (r *kafkaRun) countProduced(req kmsg.Request, resp kmsg.Response) {
	if x, ok := resp.(*kmsg.ProduceResponse); ok && x.Topics[0].Partitions[0].ErrorCode == 0 {
		t := &req.(*kmsg.ProduceRequest).Topics[0]
		b, be := t.Partitions[0].Records, binary.BigEndian
		r.sequences[r.stream(t)] = int32(be.Uint32(b[batchSequenceAt:]) + be.Uint32(b[batchCountAt:]))
	}
}

// ask sends a request to a broker on its control connection.
func ask[T kmsg.Response](r *kafkaRun, broker int32, req kmsg.Request) (T, bool) {
	s := r.slot(kafkaControl + int(broker))
	s.reach(r.side.Addrs[broker-1])
	if err := r.send(s, req); err != nil {
		s.drop()
		return *new(T), false
	}
	resp, err := s.receive(req)
	if err != nil {
		s.drop()
		return *new(T), false
	}
	r.learn(s, kafkaControl, resp)
	return resp.(T), true
}
