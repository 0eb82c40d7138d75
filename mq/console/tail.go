package console

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

const (
	tailPause = 300 * time.Millisecond
	// tailBytesMax bounds what a tail reads for one event.
	tailBytesMax = 8 << 20
)

// tail follows a topic's ends. It skips ahead, so a busy topic costs at most pageRecords per partition and event.
type tail struct {
	topicID       [16]byte
	next          cursor
	nextPartition int // the partition to begin with: the first that the last budget did not reach
}

type tailEvent struct {
	Records []*record `json:"records,omitempty"`
	Skipped jsonInt64 `json:"skipped,omitempty"`
	Problem string    `json:"problem,omitempty"`
}

// serveTail streams the newest records of a topic, and those that follow.
func (be *backend) serveTail(w http.ResponseWriter, r *http.Request) error {
	q, err := parseQuery(r.URL.Query())
	if err != nil {
		return err
	}

	var (
		followed tail
		sent     time.Time
		problem  string
	)
	for more := true; more; more = retry.Sleep(r.Context(), tailPause) == nil {
		var event tailEvent
		err := be.scan(r.Context(), q, tailBytesMax, func(ctx context.Context, s *scanner, t *topic) { event = followed.advance(ctx, s, t) })
		if err != nil && sent.IsZero() {
			return err
		} else if err != nil {
			event.Problem = errorText(err)
		}
		if sent.IsZero() {
			event.Skipped = 0 // the first event's skipped records are simply older
		}
		hasNews := len(event.Records) > 0 || event.Skipped > 0 || event.Problem != problem
		if hasNews || time.Since(sent) >= streamHeartbeat {
			if r.Context().Err() != nil || !sendEvent(w, event) {
				break
			}
			sent = time.Now()
			problem = event.Problem
		}
	}
	return nil
}

func (f *tail) advance(ctx context.Context, s *scanner, t *topic) (event tailEvent) {
	if f.next == nil || f.topicID != t.id || f.nextPartition >= len(t.partitionList) {
		*f = tail{topicID: t.id, next: cursor{}}
	}
	for _, p := range slices.Concat(t.partitionList[f.nextPartition:], t.partitionList[:f.nextPartition]) {
		if s.exhausted(ctx) {
			break
		}
		f.nextPartition = (f.nextPartition + 1) % len(t.partitionList)
		if !p.hasFreshOffsets() {
			event.Problem = errorText(errNoLeader(p))
			continue
		}
		last, known := f.next[p.Partition]
		from := max(min(last, int64(p.End)), int64(p.Start), int64(p.End)-pageRecords)
		if known {
			event.Skipped += jsonInt64(max(from-last, 0))
		}
		var fresh []*record
		next, err := s.read(ctx, p, from, func(r *fetchedRecord) bool {
			fresh = append(fresh, r.toRecord(previewBytes))
			return true
		})
		f.next[p.Partition] = next
		if err != nil {
			event.Problem = errorText(err)
		}
		all := mergeByTime(event.Records, fresh)
		surplus := max(len(all)-pageRecords, 0)
		event.Records = all[surplus:]
		event.Skipped += jsonInt64(surplus)
	}
	return event
}
