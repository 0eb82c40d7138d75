package bench

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// nullBroker acknowledges what is produced without looking at it: what a client and its connections cost alone. If it has files, it
// keeps raw batches there, and answers fetches by sendfile(2), unchecked.
type nullBroker struct {
	addr  *net.TCPAddr
	files []nullFile // by partition
}

// nullFile holds raw batches from offset 1 on. The client has one request about it in flight at a time.
type nullFile struct {
	*os.File
	batches, batchBytes atomic.Int64
}

func startNullBroker(context.Context, *Env) (messageLog, error) { return nullBroker{}.start() }

func startSendfile(_ context.Context, env *Env) (messageLog, error) {
	b := nullBroker{files: make([]nullFile, mqPartitions)}
	for i := range b.files {
		f, err := os.CreateTemp(env.Dir, "")
		if err != nil {
			return nil, errors.Join(err, b.closeFiles())
		}
		b.files[i].File = f
	}
	return b.start()
}

func (b nullBroker) closeFiles() (err error) {
	for i := range b.files {
		if f := b.files[i].File; f != nil {
			err = errors.Join(err, f.Close(), os.Remove(f.Name()))
		}
	}
	return err
}

func (b nullBroker) start() (messageLog, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, errors.Join(err, b.closeFiles())
	}
	b.addr = l.Addr().(*net.TCPAddr)
	var wg sync.WaitGroup
	wg.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			defer c.Close()
			wg.Go(func() { b.serve(c) })
		}
	})
	var topic mq.TopicInfo
	for p := range int32(mqPartitions) {
		topic.Partitions = append(topic.Partitions, mq.PartitionInfo{Leader: p % 3})
	}
	return &kafka{topic: topic, seeds: []string{b.addr.String()}, stop: func() error {
		defer wg.Wait()
		return errors.Join(l.Close(), b.closeFiles())
	}}, nil
}

// serve trusts its client, which is the benchmark's own.
func (b nullBroker) serve(c net.Conn) {
	defer c.Close()
	be, r := binary.BigEndian, bufio.NewReader(c)
	in, out := make([]byte, 4), make([]byte, 4)
	for {
		if _, err := io.ReadFull(r, in[:4]); err != nil {
			return
		}
		size := int(be.Uint32(in))
		in = slices.Grow(in[:0], size)[:size]
		if _, err := io.ReadFull(r, in); err != nil {
			return
		}
		req := kmsg.RequestForKey(int16(be.Uint16(in)))
		req.SetVersion(int16(be.Uint16(in[2:])))
		// But for ApiVersions, the versions that it offers have no tagged fields.
		if req.Key() != kmsg.ApiVersions.Int16() && req.ReadFrom(in[10+be.Uint16(in[8:]):]) != nil {
			return
		}
		if fetch, ok := req.(*kmsg.FetchRequest); ok {
			asked := &fetch.Topics[0].Partitions[0]
			if b.files[asked.Partition].send(c, append(out[:4], in[4:8]...), asked) != nil {
				return
			}
			continue
		}
		out = b.answer(req).AppendTo(append(out[:4], in[4:8]...))
		be.PutUint32(out, uint32(len(out)-4))
		if _, err := c.Write(out); err != nil {
			return
		}
	}
}

func (b nullBroker) answer(req kmsg.Request) kmsg.Response {
	resp := req.ResponseKind()
	switch resp := resp.(type) {
	case *kmsg.ApiVersionsResponse:
		for key, version := range map[kmsg.Key]int16{kmsg.Produce: 8, kmsg.Fetch: 4, kmsg.Metadata: 8, kmsg.InitProducerID: 1} {
			resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key.Int16(), MaxVersion: version})
		}
	case *kmsg.InitProducerIDResponse:
		resp.ProducerID, resp.ProducerEpoch = 1, 0
	case *kmsg.MetadataResponse:
		topic := kmsg.MetadataResponseTopic{Topic: new(mqTopic)}
		for p := range int32(mqPartitions) {
			topic.Partitions = append(topic.Partitions, kmsg.MetadataResponseTopicPartition{Partition: p, Leader: p % 3})
		}
		for id := range int32(3) { // the client has as many connections as to the others
			resp.Brokers = append(resp.Brokers, kmsg.MetadataResponseBroker{NodeID: id, Host: b.addr.IP.String(), Port: int32(b.addr.Port)})
		}
		resp.Topics = append(resp.Topics, topic)
	case *kmsg.ProduceResponse:
		topic := kmsg.ProduceResponseTopic{Topic: mqTopic}
		for _, t := range req.(*kmsg.ProduceRequest).Topics {
			for _, p := range t.Partitions {
				out := kmsg.ProduceResponseTopicPartition{Partition: p.Partition, BaseOffset: -1, LogAppendTime: -1}
				if b.files != nil && b.files[p.Partition].keep(p.Records) != nil {
					out.ErrorCode = -1
				}
				topic.Partitions = append(topic.Partitions, out)
			}
		}
		resp.Topics = append(resp.Topics, topic)
	}
	return resp
}

func (f *nullFile) keep(batch []byte) error {
	f.batchBytes.Store(int64(len(batch)))
	binary.BigEndian.PutUint64(batch, uint64(1+(f.batches.Add(1)-1)*rawRecords))
	_, err := f.Write(batch)
	return err
}

// send answers a fetch of version 4, which ends with the records. head has room for the size, and the correlation id.
func (f *nullFile) send(c net.Conn, head []byte, asked *kmsg.FetchRequestTopicPartition) error {
	first, all, each := (asked.FetchOffset-1)/rawRecords, f.batches.Load(), f.batchBytes.Load()
	n := min(all-first, int64(asked.PartitionMaxBytes)/each) * each
	resp := kmsg.FetchResponse{Version: 4, Topics: []kmsg.FetchResponseTopic{{
		Topic: mqTopic, Partitions: []kmsg.FetchResponseTopicPartition{{Partition: asked.Partition, HighWatermark: 1 + all*rawRecords}},
	}}}
	head = resp.AppendTo(head)
	binary.BigEndian.PutUint32(head, uint32(int64(len(head))-4+n))
	binary.BigEndian.PutUint32(head[len(head)-4:], uint32(n))
	_, err := f.Seek(first*each, io.SeekStart)
	if err == nil {
		_, err = c.Write(head)
	}
	if err == nil {
		_, err = io.CopyN(c, f.File, n)
	}
	return err
}
