package wal

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
)

// TestFileSizeLimit: a process whose files the kernel lets grow only so far, in
// the middle of a record, as a full disk does. Its log is poisoned, and what it
// said was synced is found.
func TestFileSizeLimit(t *testing.T) {
	if dir := os.Getenv("WAL_RLIMIT_DIR"); dir != "" {
		rlimitChild(t, dir)
		return
	}
	dir := filepath.Join(t.TempDir(), "log")
	for _, limit := range []int{50_001, 100_000, 120_007} {
		cmd := exec.Command(os.Args[0], "-test.run=^TestFileSizeLimit$")
		cmd.Env = append(os.Environ(), "WAL_RLIMIT_DIR="+dir, fmt.Sprint("WAL_RLIMIT=", limit))
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		_, said, ok := strings.Cut(string(out), "synced ")
		require.True(t, ok, "%s", out)
		synced, err := strconv.ParseUint(strings.Fields(said)[0], 10, 64)
		require.NoError(t, err)
		report, err := Check(nil, dir)
		require.NoError(t, err)
		require.NoError(t, report.Err())
		l, err := Open(dir, Config{})
		require.NoError(t, err)
		got := contents(t, l)
		require.GreaterOrEqual(t, uint64(len(got)), synced+1)
		for i, r := range got {
			require.Equal(t, Record{uint64(i), payloadOf(uint64(i), 0, 300)}, r)
		}
		require.NoError(t, l.Close())
	}
}

func rlimitChild(t *testing.T, dir string) {
	limit, err := strconv.ParseUint(os.Getenv("WAL_RLIMIT"), 10, 64)
	require.NoError(t, err)
	signal.Ignore(syscall.SIGXFSZ)
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: limit, Max: limit}))
	l, err := Open(dir, Config{PreallocateBytes: -1})
	require.NoError(t, err)
	for {
		if err := errors.Join(l.Append(recs(0, 300, l.Next())...), l.Sync()); err != nil {
			require.ErrorIs(t, err, ErrPoisoned)
			require.ErrorIs(t, err, syscall.EFBIG)
			break
		}
	}
	synced, _ := l.Synced()
	require.ErrorIs(t, l.Append(Record{Key: l.Next()}), ErrPoisoned)
	require.ErrorIs(t, l.Close(), ErrPoisoned)
	fmt.Println("synced", synced)
}

// TestFewDescriptors runs hundreds of logs in a process that may open 256 files, while the host program opens more and
// more. The logs stay within their half although no caller syncs them, they close files when the host takes the rest,
// and no append fails.
func TestFewDescriptors(t *testing.T) {
	if dir := os.Getenv("WAL_NOFILE_DIR"); dir != "" {
		fewDescriptorsChild(t, dir)
		return
	}
	cmd := exec.Command("sh", "-c", `ulimit -n 256 && exec "$0" -test.run='^TestFewDescriptors$' -test.v`, os.Args[0])
	cmd.Env = append(os.Environ(), "WAL_NOFILE_DIR="+t.TempDir())
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	t.Logf("%s", out)
}

func fewDescriptorsChild(t *testing.T, dir string) {
	require.Equal(t, 128, descriptors.FilesMax())
	shared := NewFlusher(2)
	logs := make([]*Log, 300)
	for i := range logs {
		cfg := Config{NoLock: true}
		if i%2 == 0 { // the others have a Flusher each
			cfg.Flusher = shared
		}
		var err error
		logs[i], err = Open(filepath.Join(dir, strconv.Itoa(i)), cfg)
		require.NoError(t, err)
	}
	most := 0
	appendAll := func() {
		for i, l := range logs {
			require.NoError(t, l.Append(recs(0, 10, l.Next())...), "log %d", i)
			process.Lock()
			most = max(most, process.open)
			process.Unlock()
		}
	}
	appendAll()
	require.Equal(t, 128, most)
	var host []*os.File
	for {
		f, err := os.Open(os.DevNull)
		if err != nil {
			require.ErrorIs(t, err, syscall.EMFILE)
			break
		}
		host = append(host, f)
	}
	appendAll()
	var wg sync.WaitGroup
	for _, l := range logs[:100] {
		wg.Go(func() { assert.NoError(t, errors.Join(l.Append(recs(0, 10, l.Next())...), l.Sync())) })
	}
	wg.Wait()
	require.LessOrEqual(t, most, 128)
	for _, f := range host {
		require.NoError(t, f.Close())
	}
	for i, l := range logs {
		want := recs(0, 10, 0, 1)
		if i < 100 {
			want = recs(0, 10, 0, 1, 2)
		}
		require.Equal(t, want, contents(t, l))
		require.NoError(t, l.Close())
	}
	require.Zero(t, process.open)
	fmt.Printf("%d logs, at most %d files open beside %d of the host\n", len(logs), most, len(host))
}
