package report

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// looking returns the Reporter of a server without a leader.
func looking(cfg servercfg.Config) *Reporter {
	return New(Source{
		Config:       &cfg,
		Clock:        clock.New(nil, slog.New(slog.DiscardHandler)),
		Status:       func() stats.ServerStatus { return stats.ServerStatus{State: "looking"} },
		Err:          func() error { return nil },
		Tree:         func() *tree.Tree { return tree.New(tree.Config{}) },
		LoginRefused: func(string, error) {},
	})
}

func TestDefaultWhitelist(t *testing.T) {
	for _, name := range servercfg.FourLetterNames {
		require.Equal(t, name == "srvr" || name == "ruok", looking(servercfg.Config{}).commandAllowed(name), name)
	}
}

func TestWordsWithoutALeader(t *testing.T) {
	reporter := looking(servercfg.Config{FourLetterWords: []string{"*"}})
	for sent, want := range map[string]string{
		"ruok": "imok", "isro": "null", "mntr": notServing, "stmk\x00\x00\x00\x00\x00\x00\x00\x07": "7",
		"what": "what is not executed because it is not in the whitelist.\n",
	} {
		word, err := reporter.Word(sent[:4], strings.NewReader(sent[4:]))
		require.NoError(t, err)
		var got strings.Builder
		word.Respond(&got)
		require.Equal(t, want, got.String())
	}

	_, err := reporter.Word("stmk", strings.NewReader("short"))
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

func TestAdminCommandsWithoutALeader(t *testing.T) {
	handler := looking(servercfg.Config{DigestAlgorithm: "SHA1"}).AdminHandler()
	for command, want := range map[string]int{"ruok": 200, "stats": 503, "snapshot": 401} {
		request, response := httptest.NewRequest(http.MethodGet, "/commands/"+command, nil), httptest.NewRecorder()
		request.Header.Set("Authorization", "digest any:one") // an open ACL of / must not admit this user
		handler.ServeHTTP(response, request)
		require.Equal(t, want, response.Code, command)
	}
}
