package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq"
)

var transactionsTool = &tool{
	name: "transactions", script: "kafka-transactions", about: "lists transactions, and finds and aborts those that hang", run: transactions,
	verbs: []verb{
		{"list", "print the transactional ids and their states"},
		{"describe", "print the transaction of --transactional-id"},
		{"describe-producers", "print the producers that a partition knows"},
		{"find-hanging", "print the transactions that are open in a partition but not at their coordinator"},
		{"abort", "abort a hanging transaction in one partition"},
		{"forceTerminateTransaction", "fence the producer of --transactional-id, which aborts its transaction"},
	},
	flags: []flag{
		bootstrapFlag, secretFlag, configFileFlag, jsonFlag,
		{"duration-filter", "LONG", "list only transactions that have run for more milliseconds"},
		{"transactional-id-pattern", "REGEXP", "list only these ids"},
		{"transactional-id|transactionalId", "ID", "the transactional id"},
		{"topic", "NAME", "the topic"},
		{"partition", "INT", "its partition"},
		{"broker-id", "INT", "ask this replica instead of the leader"},
		{"max-transaction-timeout", "INT", "minutes after a transaction's last write before it can count as hanging (15)"},
		{"start-offset", "LONG", "the first offset of the transaction to abort"},
		{"producer-id", "LONG", "its producer, instead of --start-offset"},
		{"producer-epoch", "INT", "that producer's epoch"},
		{"coordinator-epoch", "INT", "its coordinator's epoch"},
	},
}

// checkTransactionsFlags refuses combinations that make no sense. Verbs count as flags.
func checkTransactionsFlags(c *call) error {
	err := cmp.Or(
		c.ifGiven("duration-filter", "transactional-id-pattern").require("list"),
		c.ifGiven("max-transaction-timeout").require("find-hanging"),
		c.ifGiven("describe", "forceTerminateTransaction").require("transactional-id"),
		c.ifGiven("transactional-id").requireAnyOf("describe", "forceTerminateTransaction"),
		c.ifGiven("describe-producers", "abort", "partition").require("topic"),
		c.ifGiven("describe-producers", "abort").require("partition"),
		c.ifGiven("topic").requireAnyOf("describe-producers", "abort", "find-hanging"),
		c.ifGiven("broker-id").requireAnyOf("describe-producers", "find-hanging"),
		c.ifGiven("find-hanging").requireAnyOf("topic", "broker-id"),
		c.excludes("json", "abort", "forceTerminateTransaction"),
		c.ifGiven("abort").requireAnyOf("start-offset", "producer-id"),
		c.ifGiven("start-offset", "producer-id").require("abort"),
		c.atMostOneOf("start-offset", "producer-id"),
		c.ifGiven("producer-id").require("producer-epoch"),
		c.ifGiven("producer-id").require("coordinator-epoch"),
		c.ifGiven("producer-epoch", "coordinator-epoch").require("producer-id"),
		c.atLeast(0, "partition", "producer-epoch", "max-transaction-timeout"),
	)
	if err != nil {
		return err
	}
	if c.flagNumber("producer-epoch", 0) > math.MaxInt16 {
		return usagef("--producer-epoch %s is more than %d", c.flagText("producer-epoch"), math.MaxInt16)
	}
	return nil
}

func transactions(c *call) error {
	if err := checkTransactionsFlags(c); err != nil {
		return err
	}
	if err := c.connect(adminClientID); err != nil {
		return err
	}

	tp := mq.TopicPartition{Topic: c.flagText("topic"), Partition: int32(c.flagNumber("partition", 0))}
	switch {
	case c.hasFlag("list"):
		return listTransactions(c)
	case c.hasFlag("describe"):
		return printTransaction(c)
	case c.hasFlag("describe-producers"):
		return printProducers(c, tp)
	case c.hasFlag("find-hanging"):
		return findHanging(c)
	case c.hasFlag("abort"):
		return abortTransaction(c, tp)
	}

	// The remaining verb is forceTerminateTransaction. A new producer epoch aborts the open transaction.
	id := c.flagText("transactional-id")
	req := &kmsg.InitProducerIDRequest{Version: 4, TransactionalID: &id, TransactionTimeoutMillis: c.brokerTimeoutMillis(), ProducerID: -1, ProducerEpoch: -1}
	return request(c, transactionCoordinator(c, id).route, req, func(r *kmsg.InitProducerIDResponse) error { return responseError(id, r.ErrorCode, nil) })
}

// printTabbed prints a table as kafka-transactions.sh does: each cell is as wide as its column, and ends with a tab.
func printTabbed(c *call, titles string, rows [][]string) {
	rows = append([][]string{strings.Fields(titles)}, rows...)
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], len([]rune(escape.Name(cell))))
		}
	}
	for _, row := range rows {
		for i, cell := range row {
			c.printf("%-*s\t", widths[i], cell)
		}
		c.printf("\n")
	}
}

func orNone(n int64) string {
	if n < 0 {
		return "None"
	}
	return fmt.Sprint(n)
}

// transactionRow is a transactional id at its coordinator. A listing leaves out the fields from ProducerEpoch on.
type transactionRow struct {
	ID            string          `json:"transactionalId"`
	Coordinator   int32           `json:"coordinator"`
	ProducerID    int64           `json:"producerId"`
	State         string          `json:"state"`
	ProducerEpoch *int16          `json:"producerEpoch,omitzero"`
	TimeoutMillis int32           `json:"timeoutMs,omitzero"`
	StartMillis   *int64          `json:"startTimeMs,omitzero"`
	Partitions    []partitionName `json:"partitions,omitzero"`
}

// allTransactions sends req to every broker, and returns the transactions in the order of their ids.
func allTransactions(c *call, req *kmsg.ListTransactionsRequest) (all []transactionRow, _ error) {
	if err := c.loadCluster(c.stepContext()); err != nil {
		return nil, err
	}
	for _, b := range c.cluster.Brokers {
		req.Version = 2
		err := request(c, toBroker(b.ID), req, func(r *kmsg.ListTransactionsResponse) error {
			ignoresDuration := req.DurationFilterMillis >= 0 && r.Version < 1
			ignoresPattern := req.TransactionalIDPattern != nil && r.Version < 2
			if ignoresDuration || ignoresPattern {
				return fmt.Errorf("broker %d is too old for this filter: %w", b.ID, mq.ErrUnsupportedVersion)
			}
			for _, t := range r.TransactionStates {
				all = append(all, transactionRow{ID: t.TransactionalID, Coordinator: b.ID, ProducerID: t.ProducerID, State: t.TransactionState})
			}
			return responseError("transactions", r.ErrorCode, nil)
		})
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(all, func(a, b transactionRow) int { return cmp.Compare(a.ID, b.ID) })
	return all, nil
}

func listTransactions(c *call) error {
	req := &kmsg.ListTransactionsRequest{DurationFilterMillis: c.flagNumber("duration-filter", -1)}
	if pattern := c.flagText("transactional-id-pattern"); pattern != "" {
		req.TransactionalIDPattern = &pattern
	}
	all, err := allTransactions(c, req)
	if err != nil {
		return err
	}

	var rows [][]string
	for _, t := range all {
		addJSONRow(c, t)
		rows = append(rows, []string{t.ID, fmt.Sprint(t.Coordinator), fmt.Sprint(t.ProducerID), t.State})
	}
	printTabbed(c, "TransactionalId Coordinator ProducerId TransactionState", rows)
	return nil
}

func describeTransaction(c *call, id string) (row transactionRow, _ error) {
	owner := transactionCoordinator(c, id)
	err := request(c, owner.route, &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{id}}, func(r *kmsg.DescribeTransactionsResponse) error {
		if len(r.TransactionStates) != 1 {
			return mq.ErrProtocol
		}
		t := r.TransactionStates[0]
		var partitions []mq.TopicPartition
		for _, topic := range t.Topics {
			partitions = append(partitions, topicPartitions(topic.Topic, topic.Partitions)...)
		}
		row = transactionRow{id, owner.lastResponse.NodeID, t.ProducerID, t.State, &t.ProducerEpoch, t.TimeoutMillis, orNull(t.StartTimestamp), partitionNames(partitions)}
		return responseError(id, t.ErrorCode, nil)
	})
	return row, err
}

func printTransaction(c *call) error {
	t, err := describeTransaction(c, c.flagText("transactional-id"))
	if err != nil {
		return err
	}

	addJSONRow(c, t)
	start, duration := int64(-1), int64(-1)
	if t.StartMillis != nil {
		start = *t.StartMillis
		duration = max(0, time.Now().UnixMilli()-start)
	}

	var partitions []string
	for _, p := range t.Partitions {
		partitions = append(partitions, partitionText(mq.TopicPartition(p)))
	}
	printTabbed(c, "CoordinatorId TransactionalId ProducerId ProducerEpoch TransactionState TransactionTimeoutMs CurrentTransactionStartTimeMs TransactionDurationMs TopicPartitions",
		[][]string{{
			fmt.Sprint(t.Coordinator), t.ID, fmt.Sprint(t.ProducerID), fmt.Sprint(*t.ProducerEpoch), t.State, fmt.Sprint(t.TimeoutMillis),
			orNone(start), orNone(duration), strings.Join(partitions, ","),
		}})
	return nil
}

// producerRow is a producer's state in one partition.
type producerRow struct {
	partitionName
	ID               int64  `json:"producerId"`
	Epoch            int32  `json:"producerEpoch"`
	CoordinatorEpoch int32  `json:"coordinatorEpoch"`
	LastSequence     int32  `json:"lastSequence"`
	LastMillis       int64  `json:"lastTimestamp"`
	StartOffset      *int64 `json:"startOffset"` // of its open transaction
}

// producersOf returns a partition's producers, from --broker-id or else from its leader.
func producersOf(c *call, tp mq.TopicPartition) (all []producerRow, _ error) {
	to := c.toLeader(tp)
	if c.hasFlag("broker-id") {
		to = toBroker(int32(c.flagNumber("broker-id", -1)))
	}
	req := &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: tp.Topic, Partitions: []int32{tp.Partition}}}}
	err := request(c, to, req, func(r *kmsg.DescribeProducersResponse) error {
		if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
			return mq.ErrProtocol
		}
		result := r.Topics[0].Partitions[0]
		for _, p := range result.ActiveProducers {
			all = append(all, producerRow{partitionName(tp), p.ProducerID, p.ProducerEpoch, p.CoordinatorEpoch, p.LastSequence, p.LastTimestamp, orNull(p.CurrentTxnStartOffset)})
		}
		return responseError(partitionText(tp), result.ErrorCode, result.ErrorMessage)
	})
	slices.SortFunc(all, func(a, b producerRow) int { return cmp.Compare(a.ID, b.ID) })
	return all, err
}

func printProducers(c *call, tp mq.TopicPartition) error {
	all, err := producersOf(c, tp)
	if err != nil {
		return err
	}

	var rows [][]string
	for _, p := range all {
		addJSONRow(c, p)
		rows = append(rows, []string{
			fmt.Sprint(p.ID), fmt.Sprint(p.Epoch), fmt.Sprint(p.CoordinatorEpoch), fmt.Sprint(p.LastSequence), fmt.Sprint(p.LastMillis),
			orNone(*cmp.Or(p.StartOffset, new(int64(-1)))),
		})
	}
	printTabbed(c, "ProducerId ProducerEpoch LatestCoordinatorEpoch LastSequence LastTimestamp CurrentTransactionStartOffset", rows)
	return nil
}

// searchedPartitions returns the partitions that --topic, --partition and --broker-id select.
func searchedPartitions(c *call) (all []mq.TopicPartition, _ error) {
	topics, err := c.client.Topics(c.stepContext(), c.flagValues("topic")...)
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		for _, p := range t.Partitions {
			hosted := !c.hasFlag("broker-id") || slices.Contains(p.Replicas, int32(c.flagNumber("broker-id", -1)))
			chosen := !c.hasFlag("partition") || c.flagNumber("partition", 0) == int64(p.Partition)
			if hosted && chosen {
				all = append(all, mq.TopicPartition{Topic: t.Name, Partition: p.Partition})
			}
		}
	}
	if len(all) == 0 && c.hasFlag("partition") {
		return nil, responseError(c.flagText("topic")+"-"+c.flagText("partition"), mq.ErrUnknownTopicOrPartition.Code(), nil)
	}
	return all, nil
}

// hangs reports whether no coordinator will end a producer's open transaction in its partition.
func hangs(c *call, p producerRow) (bool, error) {
	owners, err := allTransactions(c, &kmsg.ListTransactionsRequest{ProducerIDFilters: []int64{p.ID}, DurationFilterMillis: -1})
	if err != nil || len(owners) == 0 {
		return true, err
	}
	t, err := describeTransaction(c, owners[0].ID)
	if errors.Is(err, mq.ErrTransactionalIDNotFound) {
		return true, nil
	}
	return !slices.Contains(t.Partitions, p.partitionName), err
}

func findHanging(c *call) error {
	partitions, err := searchedPartitions(c)
	if err != nil {
		return err
	}

	var rows [][]string
	for i, tp := range partitions {
		c.setActivity("searching partition %d of %d", i+1, len(partitions))
		producers, err := producersOf(c, tp)
		if err != nil {
			return err
		}
		for _, p := range producers {
			idle := time.Since(time.UnixMilli(p.LastMillis))
			if p.StartOffset == nil || idle.Minutes() <= float64(c.flagNumber("max-transaction-timeout", 15)) {
				continue
			}
			if hanging, err := hangs(c, p); err != nil {
				return err
			} else if hanging {
				addJSONRow(c, p)
				rows = append(rows, []string{
					p.Topic, fmt.Sprint(p.Partition), fmt.Sprint(p.ID), fmt.Sprint(p.Epoch), fmt.Sprint(p.CoordinatorEpoch),
					fmt.Sprint(*p.StartOffset), fmt.Sprint(p.LastMillis), fmt.Sprint(int64(idle.Minutes())),
				})
			}
		}
	}
	printTabbed(c, "Topic Partition ProducerId ProducerEpoch CoordinatorEpoch StartOffset LastTimestamp Duration(min)", rows)
	return nil
}

func abortTransaction(c *call, tp mq.TopicPartition) error {
	p := producerRow{ID: c.flagNumber("producer-id", -1), Epoch: int32(c.flagNumber("producer-epoch", 0)), CoordinatorEpoch: int32(c.flagNumber("coordinator-epoch", 0))}
	if c.hasFlag("start-offset") {
		all, err := producersOf(c, tp)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(all, func(p producerRow) bool {
			return p.StartOffset != nil && *p.StartOffset == c.flagNumber("start-offset", -1)
		})
		if i < 0 {
			return fmt.Errorf("no open transaction of %s starts at offset %s", partitionText(tp), c.flagText("start-offset"))
		}
		p = all[i]
	}

	// A marker without Committed aborts. The coordinator epoch is -1 if the producer has no marker in this log yet.
	req := &kmsg.WriteTxnMarkersRequest{Version: 1, Markers: []kmsg.WriteTxnMarkersRequestMarker{{
		ProducerID: p.ID, ProducerEpoch: int16(p.Epoch), CoordinatorEpoch: max(p.CoordinatorEpoch, 0),
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: tp.Topic, Partitions: []int32{tp.Partition}}},
	}}}
	return request(c, c.toLeader(tp), req, func(r *kmsg.WriteTxnMarkersResponse) error {
		if len(r.Markers) != 1 || len(r.Markers[0].Topics) != 1 || len(r.Markers[0].Topics[0].Partitions) != 1 {
			return mq.ErrProtocol
		}
		return responseError(partitionText(tp), r.Markers[0].Topics[0].Partitions[0].ErrorCode, nil)
	})
}
