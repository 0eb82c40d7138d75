package console

import (
	"context"
	"net/http"
	"slices"
)

// searchBytesMax is what one page of a search reads at most.
const searchBytesMax = 64 << 20

// page holds the oldest matches of a search. A request with Cursor continues the search, and neither repeats nor misses
// a record.
type page struct {
	Records []*record `json:"records,omitempty"`
	Scanned int       `json:"scanned"`
	Cursor  string    `json:"cursor,omitempty"`
	Problem string    `json:"problem,omitempty"`
}

func (be *backend) serveSearch(w http.ResponseWriter, r *http.Request) error {
	q, err := parseQuery(r.URL.Query())
	if err != nil {
		return err
	}
	var in struct{ Cursor string }
	if err := readBody(w, r, &in); err != nil {
		return err
	}

	if q.cursor, err = parseCursor(in.Cursor); err != nil {
		return err
	}
	var out page
	if err := be.scan(r.Context(), q, searchBytesMax, func(ctx context.Context, s *scanner, t *topic) { out = search(ctx, s, q, t.partitionList) }); err != nil {
		return err
	}
	replyJSON(w, out)
	return nil
}

// search returns the next page of matches. It scans the partitions one by one, and keeps the oldest pageRecords matches
// so far. When older matches displace a record from the page, the cursor of its partition moves back to that record.
func search(ctx context.Context, s *scanner, q *query, parts []*partition) (out page) {
	nextPage := cursor{} // the next offset of each partition that is not read to its end
	for _, p := range parts {
		from, unfinished := q.cursor[p.Partition]
		if q.cursor != nil && !unfinished { // an earlier page has read the partition to its end
			continue
		}
		if !p.hasFreshOffsets() { // no leader has reported Start and End, so the next page tries again
			nextPage[p.Partition] = from
			out.Problem = errorText(errNoLeader(p))
			continue
		}

		matches, next, err := searchPartition(ctx, s, q, p, max(from, q.offset, int64(p.Start)), out.Records)
		if err != nil && ctx.Err() == nil {
			out.Problem = errorText(err)
		}
		if next < int64(p.End) {
			nextPage[p.Partition] = next
		}

		all := mergeByTime(out.Records, matches)
		out.Records = firstN(all, pageRecords)
		displaced := all[len(out.Records):]
		for _, r := range slices.Backward(displaced) { // backwards, so that each partition ends at its lowest offset
			nextPage[r.Partition] = int64(r.Offset)
		}
	}
	out.Scanned = s.scanned
	out.Cursor = nextPage.String()
	return out
}

// searchPartition returns a partition's matches from an offset on, and the offset at which it stopped. It stops once
// they fill a page by themselves, or at a record that is too new to displace one from a full pageSoFar.
func searchPartition(ctx context.Context, s *scanner, q *query, p *partition, from int64, pageSoFar []*record) (matches []*record, next int64, err error) {
	next, err = s.read(ctx, p, from, func(r *fetchedRecord) bool {
		tooNew := len(pageSoFar) == pageRecords && jsonInt64(r.Timestamp) >= pageSoFar[pageRecords-1].Time
		if len(matches) == pageRecords || tooNew {
			return false
		}
		if q.matches(r) {
			matches = append(matches, r.toRecord(previewBytes))
		}
		return true
	})
	return matches, next, err
}
