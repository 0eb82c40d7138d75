package results

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
)

// This file finds and deletes rows by the mq.Message.Key of their jobs. The rows have no index by key, so each call
// visits all of them, in memory.

// FindKey returns the records of the jobs with an mq.Message.Key, by ID: the unfinished jobs, the dead letters and the
// results. Each is chosen as [Store.Get] does, among the key's jobs with that ID. Jobs without an ID are left out, and
// so are the results of earlier releases, which have no key.
//
// Errors: those of [mq.Queue.FindKey] and [table.Table.Sync].
func (s *Store[P, R]) FindKey(ctx context.Context, key string) (map[string]Record[P, R], error) {
	jobs := map[string][]*mq.ListedMessage{} // they come first, as in Get
	for m, err := range s.queue.FindKey(ctx, key) {
		if err != nil {
			return nil, err
		}
		if m.ID != "" {
			m.Value = nil // a key may have many large messages
			jobs[m.ID] = append(jobs[m.ID], m)
		}
	}
	if err := s.rows.table.Sync(ctx); err != nil {
		return nil, err
	}
	results, err := s.rows.withKey(resultPrefix, key)
	if err != nil {
		return nil, err
	}

	records := map[string]Record[P, R]{}
	for _, result := range results {
		if records[result.id], err = s.recordOf(ctx, result.id, &result.row, jobs[result.id]); err != nil {
			return nil, err
		}
		delete(jobs, result.id)
	}
	for id := range jobs {
		if records[id], err = s.recordOf(ctx, id, nil, jobs[id]); err != nil {
			return nil, err
		}
	}
	return records, nil
}

// DeleteKey deletes the results and the progress of the jobs with an mq.Message.Key, and returns the number of IDs that
// had either. Call it after [mq.Queue.CancelKey], since a job that still runs stores them again. It needs the same
// permissions as a handler. After an error it is safe to call again.
//
// Earlier releases have stored only a checksum of the key, which another key may share. So DeleteKey leaves such
// results to expire. It deletes the others, and returns mq.ErrInvalidRecordState while one with the key's checksum
// stays.
//
// Other errors: mq.ErrInvalidRequest and errors.ErrUnsupported as for [mq.Queue.FindKey]; those of
// [table.Table.Delete].
func (s *Store[P, R]) DeleteKey(ctx context.Context, key string) (int, error) {
	if err := queueseam.CheckKey(ctx, s.queue, key); err != nil {
		return 0, fmt.Errorf("results: %w", err)
	}
	if err := s.rows.table.Sync(ctx); err != nil {
		return 0, err
	}
	results, resultsErr := s.rows.withKey(resultPrefix, key)
	progress, progressErr := s.rows.withKey(progressPrefix, key)
	if err := errors.Join(resultsErr, progressErr); err != nil {
		return 0, err
	}

	ids := map[string]bool{}
	for _, result := range results {
		ids[result.id] = true
	}
	if err := s.rows.deleteResults(ctx, slices.Collect(maps.Keys(ids))); err != nil {
		return 0, err
	}

	var keys []string
	for _, saved := range progress {
		ids[saved.id] = true
		keys = append(keys, saved.tableKey)
	}
	if err := s.rows.deleteEach(ctx, keys); err != nil {
		return 0, err
	}
	return len(ids), s.reportResultsWithoutKey(key)
}

// reportResultsWithoutKey returns an error if a result of release 16 may have the key. The error names no ID, which may
// be another tenant's.
func (s *Store[P, R]) reportResultsWithoutKey(key string) error {
	old, err := s.rows.withOnlySumOf(key)
	if err != nil || len(old) == 0 {
		return err
	}
	return fmt.Errorf("results: %d results of an earlier release have only the checksum of this key, and stay until they expire; "+
		"all other results are deleted: %w", len(old), mq.ErrInvalidRecordState)
}
