package api

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// bumpingTxnVersion is the transaction.version of Kafka in which each transaction has an epoch of its own.
const bumpingTxnVersion = 2

// writeTxnMarkers answers WriteTxnMarkers when every marker is replicated, or refused. Transaction coordinators send it, and Kafka's tool that
// aborts a transaction which hangs.
func (s *Server) writeTxnMarkers(cl *call, req *kmsg.WriteTxnMarkersRequest) {
	cl.background(func() {
		resp := response[*kmsg.WriteTxnMarkersResponse](cl)
		resp.Markers = make([]kmsg.WriteTxnMarkersResponseMarker, len(req.Markers))
		now := time.Now().UnixMilli()
		var left sync.WaitGroup
		for i := range req.Markers {
			asked, out := &req.Markers[i], &resp.Markers[i]
			m := batch.Marker{Type: batch.Abort, CoordinatorEpoch: asked.CoordinatorEpoch, Timestamp: now}
			if asked.Committed {
				m.Type = batch.Commit
			}
			out.ProducerID, out.Topics = asked.ProducerID, make([]kmsg.WriteTxnMarkersResponseMarkerTopic, len(asked.Topics))
			for j, t := range asked.Topics {
				out.Topics[j].Topic = t.Topic
				out.Topics[j].Partitions = make([]kmsg.WriteTxnMarkersResponseMarkerTopicPartition, len(t.Partitions))
				for k, index := range t.Partitions {
					answer := &out.Topics[j].Partitions[k]
					answer.Partition = index
					p, code := s.backend.Logs.Find(t.Topic, index)
					if p == nil {
						answer.ErrorCode = int16(code)
						continue
					}
					left.Add(1)
					p.AppendMarker(asked.ProducerID, asked.ProducerEpoch, m, asked.TransactionVersion >= bumpingTxnVersion, func(code kerr.Code) {
						answer.ErrorCode = int16(code)
						left.Done()
					})
				}
			}
		}
		left.Wait()
		cl.reply(resp)
	})
}
