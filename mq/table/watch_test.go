package table_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// Prefixes are equal, nested, of one length, and longer than a key. One of two equal ones leaves early.
func TestWatchersGetTheKeysWithTheirPrefix(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		tb := s.open()
		ctx, stop := context.WithCancel(s.ctx)
		prefixes := []string{"a", "", "a", "b", "ab", "abc"}
		seen := make([][]string, len(prefixes))
		var watching sync.WaitGroup
		for i, prefix := range prefixes {
			watching.Go(func() {
				for e := range tb.Watch(ctx, prefix) {
					seen[i] = append(seen[i], e.Key)
					if i == 0 {
						return
					}
				}
			})
		}

		for _, key := range []string{"a", "ab", "b", "c"} {
			synctest.Wait()
			require.NoError(s, tb.Put(s.ctx, key, 1))
		}
		synctest.Wait()
		stop()
		watching.Wait()
		require.Equal(s, [][]string{{"a"}, {"a", "ab", "b", "c"}, {"a", "ab"}, {"b"}, {"ab"}, nil}, seen)
	})
}
