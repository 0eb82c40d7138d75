package bench

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// nullBroker acknowledges what is produced without looking at it, and keeps nothing: what a client and its connection cost alone.
type nullBroker struct{ addr *net.TCPAddr }

func startNullBroker(context.Context, *Env) (messageLog, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	b := nullBroker{l.Addr().(*net.TCPAddr)}
	var wg sync.WaitGroup
	wg.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			defer c.Close()
			wg.Go(func() { b.serve(c) })
		}
	})
	return &kafka{seeds: []string{b.addr.String()}, stop: func() error {
		defer wg.Wait()
		return l.Close()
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
		for key, version := range map[kmsg.Key]int16{kmsg.Produce: 8, kmsg.Metadata: 8, kmsg.InitProducerID: 1} {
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
				topic.Partitions = append(topic.Partitions, kmsg.ProduceResponseTopicPartition{Partition: p.Partition, BaseOffset: -1, LogAppendTime: -1})
			}
		}
		resp.Topics = append(resp.Topics, topic)
	}
	return resp
}
