package api

import (
	"regexp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func (s *Server) describeTransactions(cl *call, req *kmsg.DescribeTransactionsRequest) {
	resp := response[*kmsg.DescribeTransactionsResponse](cl)
	for _, id := range apimsg.Distinct(req.TransactionalIDs) {
		out := kmsg.DescribeTransactionsResponseTransactionState{TransactionalID: id}
		t, code := txn.Transaction{}, kerr.InvalidRequest
		if id != "" {
			t, code = s.backend.Txns.DescribeTxn(id)
		}
		out.ErrorCode = int16(code)
		if code == kerr.None {
			out.State = t.State.String()
			out.TimeoutMillis = int32(t.Timeout)
			out.StartTimestamp = t.Start
			out.ProducerID = t.Producer
			out.ProducerEpoch = t.Epoch
			for _, p := range t.Partitions {
				if n := len(out.Topics); n == 0 || out.Topics[n-1].Topic != p.Topic {
					out.Topics = append(out.Topics, kmsg.DescribeTransactionsResponseTransactionStateTopic{Topic: p.Topic})
				}
				last := &out.Topics[len(out.Topics)-1]
				last.Partitions = append(last.Partitions, p.Index)
			}
		}
		resp.TransactionStates = append(resp.TransactionStates, out)
	}
	cl.reply(resp)
}

// listTransactions lists the transactions that this broker coordinates.
func (s *Server) listTransactions(cl *call, req *kmsg.ListTransactionsRequest) {
	resp := response[*kmsg.ListTransactionsResponse](cl)
	var states []txn.State
	for _, name := range req.StateFilters {
		if state, ok := txn.ParseState(name); ok {
			states = append(states, state)
		} else {
			resp.UnknownStateFilters = append(resp.UnknownStateFilters, name)
		}
	}

	var pattern *regexp.Regexp
	if apimsg.Text(req.TransactionalIDPattern) != "" {
		var err error
		if pattern, err = regexp.Compile("^(?:" + *req.TransactionalIDPattern + ")$"); err != nil {
			resp.ErrorCode = int16(kerr.InvalidRegularExpression)
			resp.UnknownStateFilters = nil
			cl.reply(resp)
			return
		}
	}

	all, code := s.backend.Txns.ListTxns()
	resp.ErrorCode = int16(code)
	now := s.cfg.Clock.Now()
	for _, t := range all {
		otherState := len(req.StateFilters) > 0 && !slices.Contains(states, t.State)
		otherProducer := len(req.ProducerIDFilters) > 0 && !slices.Contains(req.ProducerIDFilters, t.Producer)
		// As in Kafka, an id without a transaction passes the duration filter.
		tooRecent := cl.version >= 1 && req.DurationFilterMillis >= 0 && now-t.Start <= req.DurationFilterMillis
		if otherState || otherProducer || tooRecent {
			continue
		}
		if pattern != nil && !pattern.MatchString(t.ID) {
			continue
		}
		out := kmsg.ListTransactionsResponseTransactionState{TransactionalID: t.ID, ProducerID: t.Producer, TransactionState: t.State.String()}
		resp.TransactionStates = append(resp.TransactionStates, out)
	}
	cl.reply(resp)
}
