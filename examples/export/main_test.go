package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// asker returns a function that sends a request, requires a status, and returns the response's text.
func asker(t *testing.T, e *exporter) func(method, path string, status int) string {
	return func(method, path string, status int) string {
		t.Helper()
		response := httptest.NewRecorder()
		e.routes().ServeHTTP(response, httptest.NewRequest(method, path, nil))
		require.Equal(t, status, response.Code, response.Body.String())
		return strings.TrimSpace(response.Body.String())
	}
}

func TestExports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, err := mq.Open(t.Context(), "mem:")
		require.NoError(t, err)
		defer bus.Close()
		e, err := newExporter(t.Context(), bus)
		require.NoError(t, err)

		var mu sync.Mutex
		calls := map[string][]time.Time{}
		callsBySecond := map[int64]int{}
		e.fetchPage = func(_ context.Context, export string, _ int) error {
			mu.Lock()
			defer mu.Unlock()
			calls[export] = append(calls[export], time.Now())
			callsBySecond[time.Now().Unix()]++
			return nil
		}
		go e.jobs.Receive(t.Context(), e.exports.Handler(e.run))

		ask := asker(t, e)
		first := ask("POST", "/exports/alice", http.StatusOK)
		second := ask("POST", "/exports/alice", http.StatusOK)
		third := ask("POST", "/exports/alice", http.StatusOK)
		other := ask("POST", "/exports/bob%20&%20co", http.StatusOK)

		time.Sleep(3 * time.Second)
		require.Contains(t, ask("GET", first, http.StatusOK), "of 50")
		require.Contains(t, ask("GET", other, http.StatusOK), "of 50")
		require.Equal(t, "blocked, 0 of 50 pages", ask("GET", second, http.StatusOK))
		ask("DELETE", strings.Replace(first, "alice", "bob", 1), http.StatusNotFound)
		ask("DELETE", second, http.StatusOK)
		ask("DELETE", first, http.StatusOK)

		time.Sleep(time.Minute)
		ask("GET", first, http.StatusNotFound)
		ask("GET", second, http.StatusNotFound)
		for _, export := range []string{third, other} {
			ask("DELETE", export, http.StatusNotFound)
			require.Equal(t, "done, 50 pages", ask("GET", export, http.StatusOK))
		}

		mu.Lock()
		defer mu.Unlock()
		require.Less(t, len(calls[first]), pages/2)
		require.Empty(t, calls[second])
		require.Len(t, calls[third], pages)
		require.True(t, calls[third][0].After(calls[first][len(calls[first])-1]), "one export of a customer at a time")
		for _, n := range callsBySecond {
			require.LessOrEqual(t, n, callsPerSecond)
		}
	})
}

func TestSchedulesAndErasure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // its clock starts at midnight UTC, in January
		bus, err := mq.Open(t.Context(), "mem:")
		require.NoError(t, err)
		defer bus.Close()
		e, err := newExporter(t.Context(), bus)
		require.NoError(t, err)

		var mu sync.Mutex
		var starts []string
		e.fetchPage = func(_ context.Context, export string, page int) error {
			mu.Lock()
			defer mu.Unlock()
			if page == 1 {
				starts = append(starts, time.Now().UTC().Format("15:04 ")+strings.Split(export, "/")[2])
			}
			return nil
		}
		go e.jobs.Receive(t.Context(), e.exports.Handler(e.run))

		ask := asker(t, e)
		ask("PUT", "/exports/alice/scheduled?cron=often", http.StatusBadRequest)
		ask("PUT", "/exports/alice/scheduled?cron=1+*+*+*+*", http.StatusOK)
		ask("PUT", "/exports/alice/scheduled?cron=*/2+*+*+*+*", http.StatusOK) // she changes her mind
		ask("PUT", "/exports/bob/scheduled?cron=3,5+1+*+*+*&zone=Europe/Berlin", http.StatusOK)
		time.Sleep(3*time.Minute + 30*time.Second)
		require.Equal(t, "/exports/alice/scheduled done", ask("GET", "/exports/alice", http.StatusOK))

		running := ask("POST", "/exports/alice", http.StatusOK)
		ask("POST", "/exports/alice", http.StatusOK)
		time.Sleep(time.Second)
		require.Contains(t, ask("GET", "/exports/alice", http.StatusOK), running+" running")
		ask("DELETE", "/exports/alice", http.StatusOK)
		require.Empty(t, ask("GET", "/exports/alice", http.StatusOK))

		time.Sleep(3 * time.Minute)
		ask("GET", "/exports/alice/scheduled", http.StatusNotFound)
		require.Equal(t, "done, 50 pages", ask("GET", "/exports/bob/scheduled", http.StatusOK))
		mu.Lock()
		defer mu.Unlock()
		require.Equal(t, []string{"00:02 alice", "00:03 bob", "00:03 alice", "00:05 bob"}, starts)
	})
}
