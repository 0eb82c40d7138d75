package report

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/digestid"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// fakeServer has a fixed status, and records which parts it was asked for.
type fakeServer struct {
	Server
	status stats.ServerStatus
	asked  Parts
}

func (f *fakeServer) ReportState(parts Parts) *State {
	f.asked |= parts
	return &State{Status: f.status, Tree: tree.New(tree.Config{})}
}

func (*fakeServer) NoteRefusedLogin(string, error) {}

// looking returns the Reporter of a server without a leader.
func looking(cfg servercfg.Config) *Reporter {
	return New(&fakeServer{status: stats.ServerStatus{State: "looking"}}, &cfg, slog.New(slog.DiscardHandler))
}

func TestProbesCollectNoCostlyParts(t *testing.T) {
	for name, want := range map[string]Parts{"ruok": Basics, "isro": Basics, "srvr": WithStats} {
		server := &fakeServer{status: stats.ServerStatus{Serving: true}}
		word, err := New(server, &servercfg.Config{FourLetterWords: []string{"*"}}, nil).Word(name, nil)
		require.NoError(t, err)
		word.Respond(new(strings.Builder))
		require.Equal(t, want, server.asked, name)
	}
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
		"stmk\x00\x00\x00\x00\x00\x00\x00\x00": "0",
		"what":                                 "what is not executed because it is not in the whitelist.\n",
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

func TestSnapshotObeysDisableDigest(t *testing.T) {
	for disabled, want := range map[bool]int{false: http.StatusServiceUnavailable, true: http.StatusUnauthorized} {
		super, err := digestid.Of("SHA1", []byte("super:pw"))
		require.NoError(t, err)
		cfg := servercfg.Config{DigestAlgorithm: "SHA1", SuperDigest: super, DisableDigest: disabled}
		request, response := httptest.NewRequest(http.MethodGet, "/commands/snapshot", nil), httptest.NewRecorder()
		request.Header.Set("Authorization", "digest super:pw")
		looking(cfg).AdminHandler().ServeHTTP(response, request)
		require.Equal(t, want, response.Code)
	}
}
