package jaas

import (
	"log/slog"
	"maps"
	"os"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
)

// followPeriod is how long Follow trusts what it has read.
const followPeriod = time.Second

// Follow lets a server pick up changed passwords without a restart. loaded has the users and passwords that the server
// was configured with. The returned function gives a user's present password in the file, and whether that differs from
// loaded. The password of a removed user is empty. The function is safe for concurrent use.
//
// read returns the file's present users, and is called once a second at most. If it fails, as for a half-written file,
// the former users stay, and log gets one warning. A nil log is slog.Default.
//
// Follow returns nil unless path is a regular file, because a second read of a pipe would block.
func Follow(path string, loaded map[string]string, read func(path string) (map[string]string, error), log *slog.Logger) func(user string) (password string, changed bool) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return nil
	}

	f := &follower{path: abspath.Of(path), loaded: maps.Clone(loaded), read: read, log: loglimit.OrDefault(log)}
	f.mu.users = f.loaded
	return f.password
}

type follower struct {
	path   string
	loaded map[string]string
	read   func(path string) (map[string]string, error)
	log    *slog.Logger

	mu struct {
		sync.Mutex
		users   map[string]string
		readAt  time.Time
		reading bool
		failing bool
	}
}

func (f *follower) password(user string) (password string, changed bool) {
	if f.beginRead() {
		users, err := f.read(f.path)
		firstFailure := f.endRead(users, err)
		if firstFailure {
			f.log.Warn("a file of passwords cannot be read again, so the former passwords stay in use", "err", err)
		}
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.users[user], f.mu.users[user] != f.loaded[user]
}

// beginRead reports whether the caller must read the file. Meanwhile other callers use the former passwords.
func (f *follower) beginRead() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.reading || time.Since(f.mu.readAt) < followPeriod {
		return false
	}
	f.mu.reading = true
	f.mu.readAt = time.Now()
	return true
}

// endRead stores the result of a read, and reports whether it is the first failure since a success.
func (f *follower) endRead(users map[string]string, err error) (firstFailure bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	wasFailing := f.mu.failing
	f.mu.reading = false
	f.mu.failing = err != nil
	if err != nil {
		return !wasFailing
	}
	f.mu.users = users
	return false
}

// Except wraps a function that Follow has returned, so that it reports no change for own, the user as whom this process
// logs in. The process uses that user's old password until its next start. If changes is nil, Except returns nil.
func Except(changes func(user string) (string, bool), own string) func(user string) (string, bool) {
	if changes == nil {
		return nil
	}
	return func(user string) (string, bool) {
		if user == own {
			return "", false
		}
		return changes(user)
	}
}
