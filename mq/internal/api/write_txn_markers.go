package api

import (
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// bumpingTxnVersion is the transaction.version of Kafka in which each transaction has an epoch of its own.
const bumpingTxnVersion = 2

// writeTxnMarkers responds when every marker is replicated or refused. Transaction coordinators send this request, and
// so does Kafka's tool that aborts a hanging transaction.
func (s *Server) writeTxnMarkers(cl *call, req *kmsg.WriteTxnMarkersRequest) {
	cl.background(func() {
		resp := response[*kmsg.WriteTxnMarkersResponse](cl)
		resp.Markers = make([]kmsg.WriteTxnMarkersResponseMarker, len(req.Markers))
		now := s.cfg.Clock.Now()
		var left sync.WaitGroup
		for i := range req.Markers {
			requested, out := &req.Markers[i], &resp.Markers[i]
			m := batch.Marker{Type: batch.Abort, CoordinatorEpoch: requested.CoordinatorEpoch, Timestamp: now}
			if requested.Committed {
				m.Type = batch.Commit
			}
			out.ProducerID = requested.ProducerID
			out.Topics = make([]kmsg.WriteTxnMarkersResponseMarkerTopic, len(requested.Topics))
			for j, t := range requested.Topics {
				out.Topics[j].Topic = t.Topic
				out.Topics[j].Partitions = make([]kmsg.WriteTxnMarkersResponseMarkerTopicPartition, len(t.Partitions))
				for k, index := range t.Partitions {
					result := &out.Topics[j].Partitions[k]
					result.Partition = index
					p, code := s.backend.Logs.Find(t.Topic, index)
					if p == nil {
						result.ErrorCode = int16(code)
						continue
					}
					left.Add(1)
					p.AppendMarker(requested.ProducerID, requested.ProducerEpoch, m, requested.TransactionVersion >= bumpingTxnVersion, func(code kerr.Code) {
						result.ErrorCode = int16(code)
						left.Done()
					})
				}
			}
		}
		left.Wait()
		cl.reply(resp)
	})
}
