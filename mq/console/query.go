package console

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// This file parses the parameters of the requests that read records: search, tail and single record.

// allPartitions takes the place of a partition's index if the viewer has not chosen one.
const allPartitions = -1

// query says which records a viewer wants.
type query struct {
	topic     string
	partition int64  // an index, or allPartitions
	offset    int64  // the first offset to read; blankField (-1) if none is given
	since     int64  // the earliest timestamp in Unix milliseconds, or mq.OffsetEarliest
	key       []byte // the whole key; nil: any
	text      []byte // part of the key, the value or a header
	cursor    cursor // nil: the first page
}

func parseQuery(in url.Values) (*query, error) {
	q := &query{topic: in.Get("topic"), text: []byte(in.Get("text"))}
	if q.topic == "" {
		return nil, badRequest("the topic is missing")
	}
	var errs [4]error
	q.partition, errs[0] = parseNumber("partition", in.Get("partition"), allPartitions)
	q.offset, errs[1] = parseNumber("offset", in.Get("offset"), blankField)
	q.since, errs[2] = parseNumber("time", in.Get("time"), mq.OffsetEarliest)
	if in.Has("key") || in.Has("keyHex") {
		q.key, errs[3] = (&blob{Text: in.Get("key"), Hex: in.Get("keyHex")}).bytes("key")
	}
	return q, errors.Join(errs[:]...)
}

// parseNumber parses a form field as a non-negative integer. It returns blank for an empty field.
func parseNumber(field, text string, blank int64) (int64, error) {
	if text = strings.TrimSpace(text); text == "" {
		return blank, nil
	}
	n, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		return 0, badRequest("the %s %.40q is not a whole number from 0 to 2^63-1", field, text)
	}
	return int64(n), nil
}

func (q *query) matches(r *fetchedRecord) bool {
	otherKey := q.key != nil && (r.Key == nil || !bytes.Equal(r.Key, q.key))
	tooOld := q.since >= 0 && r.Timestamp < q.since
	if otherKey || tooOld {
		return false
	}
	if bytes.Contains(r.Key, q.text) || bytes.Contains(r.Value, q.text) {
		return true
	}
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if bytes.Contains(k, q.text) || bytes.Contains(v, q.text) {
			return true
		}
	}
	return false
}

// cursor is the continuation token of a search: the next offset of each partition that is still to be read.
type cursor map[int32]int64

// String writes partition:offset,…
func (c cursor) String() string {
	var pairs []string
	for _, index := range slices.Sorted(maps.Keys(c)) {
		pairs = append(pairs, fmt.Sprintf("%d:%d", index, c[index]))
	}
	return strings.Join(pairs, ",")
}

func parseCursor(text string) (cursor, error) {
	if text == "" {
		return nil, nil
	}
	c := cursor{}
	for pair := range strings.SplitSeq(text, ",") {
		left, right, _ := strings.Cut(pair, ":")
		index, badIndex := strconv.ParseUint(left, 10, 31)
		offset, badOffset := strconv.ParseUint(right, 10, 63)
		if badIndex != nil || badOffset != nil {
			return nil, badRequest("the cursor has %.40q, not partition:offset", pair)
		}
		c[int32(index)] = int64(offset)
	}
	return c, nil
}
