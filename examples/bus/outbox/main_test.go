//go:build unix

package main

import (
	"context"
	"database/sql"
	"maps"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// killAt is the variable that makes the test binary run the program, and kill itself at a step.
const killAt = "OUTBOX_KILL_AT"

func TestMain(m *testing.M) {
	fatal, program := os.LookupEnv(killAt)
	if !program {
		os.Exit(m.Run())
	}
	reached = func(step string) {
		os.Stdout.WriteString("reached " + step + "\n")
		if step == fatal {
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
			select {}
		}
	}
	main()
}

// The steps are those that a first run reaches. After a kill at each, the next run must charge every committed order
// once, and no other.
func TestKilledAtEveryStep(t *testing.T) {
	database, db := startPostgres(t)
	dataDir := t.TempDir()
	runProgram := func(fatal, customer string) (string, error) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		self, err := os.Executable()
		require.NoError(t, err)
		cmd := exec.CommandContext(ctx, self, "-db", database, "-data", dataDir, customer)
		cmd.Env = append(os.Environ(), killAt+"="+fatal)
		out, err := cmd.CombinedOutput()
		require.NoError(t, ctx.Err(), "%s", out)
		return string(out), err
	}
	out, err := runProgram("", "first")
	require.NoError(t, err, out)
	steps := map[string]bool{}
	for line := range strings.Lines(out) {
		if step, ok := strings.CutPrefix(strings.TrimSpace(line), "reached "); ok {
			steps[step] = true
		}
	}
	require.Len(t, steps, 10)

	want, copies := map[string]int{"first": 250}, 0
	for _, step := range slices.Sorted(maps.Keys(steps)) {
		out, err := runProgram(step, step)
		require.EqualError(t, err, "signal: killed", out)
		if step != "place: order written" && step != "place: before commit" {
			want[step] = 250
		}
		out, err = runProgram("", "next") // its order is behind all copies of earlier ones
		require.NoError(t, err, out)
		want["next"] += 250
		copies += strings.Count(out, "skipping a second copy")
		require.Equal(t, want, sums(t, db, "orders"), "killed at %q", step)
		require.Equal(t, want, sums(t, db, "accounts"), "killed at %q", step)
	}
	require.GreaterOrEqual(t, copies, 2, "one that was sent again, and one that was delivered again")
}

// sums returns a table's cents by customer.
func sums(t *testing.T, db *sql.DB, table string) map[string]int {
	rows, err := db.Query("SELECT customer, sum(cents) FROM " + table + " GROUP BY customer")
	require.NoError(t, err)
	defer rows.Close()
	out := map[string]int{}
	for rows.Next() {
		var customer string
		var cents int
		require.NoError(t, rows.Scan(&customer, &cents))
		out[customer] = cents
	}
	require.NoError(t, rows.Err())
	return out
}

// startPostgres starts a server that listens only on a socket in its own directory, and ends with the test.
func startPostgres(t *testing.T) (string, *sql.DB) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if initdb, err := exec.LookPath("initdb"); err == nil {
		found = append(found, initdb)
	}
	if len(found) == 0 {
		t.Skip("needs PostgreSQL's initdb and postgres: Debian package postgresql")
	}
	dir, err := os.MkdirTemp("", "outbox") // another user cannot enter t.TempDir, whose path may be too long for a socket
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	as := &syscall.SysProcAttr{}
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		nobody, err := user.Lookup("nobody")
		require.NoError(t, err)
		uid, _ := strconv.Atoi(nobody.Uid)
		gid, _ := strconv.Atoi(nobody.Gid)
		require.NoError(t, os.Chown(dir, uid, gid))
		as.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	}
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(filepath.Dir(found[len(found)-1]), name), append(args, "-D", filepath.Join(dir, "data"))...)
		cmd.Dir, cmd.SysProcAttr = dir, as
		return cmd
	}
	out, err := command("initdb", "--no-sync", "--no-locale", "-A", "trust", "-U", "shop").CombinedOutput()
	require.NoError(t, err, "%s", out)

	server := command("postgres", "-h", "", "-k", dir, "-p", "5432", "-F") // the port only names the socket
	server.Stderr = t.Output()
	require.NoError(t, server.Start())
	t.Cleanup(func() {
		require.NoError(t, server.Process.Signal(syscall.SIGINT))
		require.NoError(t, server.Wait())
	})
	database := "host=" + dir + " port=5432 user=shop dbname=postgres sslmode=disable"
	db, err := sql.Open("postgres", database)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	require.Eventually(t, func() bool { return db.Ping() == nil }, time.Minute, 20*time.Millisecond)
	return database, db
}
