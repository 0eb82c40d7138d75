package console

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// This file has what search and tail share: the JSON form of a record, and the setup of a bounded scan. It also serves
// single records.

const (
	// pageRecords is the most records in a page of a search, and in a poll of a tail.
	pageRecords = 100
	// previewBytes bounds each of a record's key, value and headers in a list. wholeBytes is the bound when a single
	// record is shown.
	previewBytes = 2 << 10
	wholeBytes   = 1 << 20
	// scanTimeout bounds the reading for one page or poll.
	scanTimeout = 5 * time.Second
)

type record struct {
	Partition   int32      `json:"partition"`
	Offset      jsonInt64  `json:"offset"`
	Time        jsonInt64  `json:"time"`
	Key         *blob      `json:"key"`
	Value       *blob      `json:"value"`
	Headers     [][2]*blob `json:"headers,omitempty"`
	Transaction string     `json:"transaction,omitempty"`
	Clipped     bool       `json:"clipped,omitempty"`
}

// toRecord copies up to limit bytes each of key, value and headers.
func (f *fetchedRecord) toRecord(limit int) *record {
	const perHeader = 64 // added to each header's size, so that the limit also bounds the number of empty headers
	r := &record{Partition: f.partition, Offset: jsonInt64(f.Offset), Time: jsonInt64(f.Timestamp), Transaction: f.transaction}
	r.Key = newBlob(f.Key, limit)
	r.Value = newBlob(f.Value, limit)
	r.Clipped = max(len(f.Key), len(f.Value)) > limit

	left := limit // all headers share one limit
	for k, v, rest, ok := f.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		r.Headers = append(r.Headers, [2]*blob{newBlob(k, left), newBlob(v, left)})
		left -= perHeader + len(k) + len(v)
		if left < 0 {
			r.Clipped = true
			break
		}
	}
	return r
}

// mergeByTime joins two lists by time. Each keeps its own order, also where producers' clocks have gone back.
func mergeByTime(a, b []*record) []*record {
	out := make([]*record, 0, len(a)+len(b))
	for len(a) > 0 && len(b) > 0 {
		if b[0].Time < a[0].Time {
			out = append(out, b[0])
			b = b[1:]
		} else {
			out = append(out, a[0])
			a = a[1:]
		}
	}
	return append(append(out, a...), b...)
}

// scan looks up the partitions of a query and their offsets, waits until fewer than readersMax scans run, and calls
// read. budget bounds the bytes that read may scan, and scanTimeout its time.
func (be *backend) scan(ctx context.Context, q *query, budget int, read func(context.Context, *scanner, *topic)) error {
	client, err := be.kafka.get(ctx)
	if err != nil {
		return err
	}
	t, err := describeTopic(ctx, client, q.topic, q.partition)
	if err != nil {
		return err
	}

	readOffsetRanges(ctx, client, t.partitionList, q.since)
	select {
	case be.scanSlots <- struct{}{}:
		defer func() { <-be.scanSlots }()
	case <-ctx.Done():
		return ctx.Err()
	}

	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	read(ctx, &scanner{client: client, fetchBytes: 256 << 10, bytesLeft: budget}, t)
	return nil
}

// describeTopic returns a topic whose partitionList has only the partition index, unless index is allPartitions.
func describeTopic(ctx context.Context, client *mq.Client, name string, index int64) (*topic, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	info, err := client.DescribeTopic(ctx, name)
	if err != nil {
		return nil, err
	}
	t := newTopic(info)
	if index >= int64(len(t.partitionList)) {
		return nil, badRequest("%s has no partition %d: its last one is %d", name, index, len(t.partitionList)-1)
	}
	if index != allPartitions {
		t.partitionList = t.partitionList[index : index+1]
	}
	return t, nil
}

func errNoLeader(p *partition) error {
	return fmt.Errorf("partition %d has no leader that responds", p.Partition)
}

// serveRecord answers with one record, or with the bytes of its value as a file.
func (be *backend) serveRecord(w http.ResponseWriter, r *http.Request) error {
	q, err := parseQuery(r.URL.Query())
	if err != nil {
		return err
	}
	if q.partition == allPartitions || q.offset == blankField {
		return badRequest("a record needs a partition and an offset")
	}

	download := r.URL.Query().Has("download")
	var readErr error
	err = be.scan(r.Context(), q, batchBytesMax, func(ctx context.Context, s *scanner, t *topic) {
		readErr = readRecord(ctx, s, t.partitionList[0], q.offset, func(f *fetchedRecord) { sendRecord(w, f, download) })
	})
	if err != nil {
		return err
	}
	return readErr
}

// readRecord calls use for the record at an offset. It returns an error if the partition has no such record.
func readRecord(ctx context.Context, s *scanner, p *partition, offset int64, use func(*fetchedRecord)) error {
	if !p.hasFreshOffsets() {
		return errNoLeader(p)
	}

	found := false
	_, err := s.read(ctx, p, max(offset, int64(p.Start)), func(first *fetchedRecord) bool {
		found = first.Offset == offset
		if found {
			use(first)
		}
		return false
	})
	if err != nil {
		return err
	}
	if !found {
		return statusError(http.StatusNotFound, "partition %d of %s has no record at offset %d", p.Partition, p.Topic, offset)
	}
	return nil
}

func sendRecord(w http.ResponseWriter, f *fetchedRecord, download bool) {
	if !download {
		replyJSON(w, f.toRecord(wholeBytes))
		return
	}
	w.Header().Set("Content-Disposition", fmt.Sprintf(`attachment; filename="record-%d-%d.bin"`, f.partition, f.Offset))
	writeAndFlush(w, "application/octet-stream", f.Value)
}
