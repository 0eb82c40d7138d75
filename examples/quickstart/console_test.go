package main

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Orders reach the last of the shop's topics, and the console shows that.
func TestConsole(t *testing.T) {
	require.Equal(t, 2, run(t.Context(), []string{"-console", "file"}, io.Discard, io.Discard))
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	out, in := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		ended <- run(ctx, []string{"-console"}, in, t.Output())
		_ = in.Close()
	}()
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	resp, err := http.Get(regexp.MustCompile(`http://vivarium:\w+@127\.0\.0\.1:\d+/`).FindString(line) + "api/watch?view=topics")
	require.NoError(t, err)
	defer resp.Body.Close()
	require.True(t, regexp.MustCompile(`"name":"receipts"[^}]*"records":"[1-9][^}]*"mailer"`).MatchReader(bufio.NewReader(resp.Body)))
	stop()
	require.Zero(t, <-ended)
}

func TestEntranceWorksOnce(t *testing.T) {
	entrance := redirectOnce("http://vivarium:sesame@127.0.0.1/")
	for _, location := range []string{"http://vivarium:sesame@127.0.0.1/", ""} {
		w := httptest.NewRecorder()
		entrance(w, httptest.NewRequest(http.MethodGet, "/", nil))
		require.Equal(t, location, w.Header().Get("Location"))
	}
}
