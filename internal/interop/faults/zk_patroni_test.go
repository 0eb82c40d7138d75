package faults

import (
	"context"
	"fmt"
	"net/http"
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

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// patroniProgram returns Patroni, which pip fetches once, and the directory of
// PostgreSQL's programs; the test is skipped where either cannot be had.
func patroniProgram(t *testing.T) (patroni, postgres string) {
	t.Helper()
	found, err := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	require.NoError(t, err)
	if len(found) == 0 {
		t.Skip("Patroni needs PostgreSQL: apt-get install postgresql")
	}
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	if os.Getuid() == 0 {
		cache = "/var/cache" // PostgreSQL does not run as root, and whoever it runs as reads this
	}
	dir := filepath.Join(cache, "vivarium-interop", "patroni-4.1.6")
	patroni = filepath.Join(dir, "bin", "patroni")
	if exec.Command(patroni, "--version").Run() != nil {
		harness.Fetch(t, "", "/usr/bin/python3", "-m", "venv", dir) // that user may be unable to read the default Python
		harness.Fetch(t, "", filepath.Join(dir, "bin", "python"), "-m", "pip", "install", "-q", "patroni[zookeeper]==4.1.6", "psycopg[binary]==3.3.11")
	}
	return patroni, filepath.Dir(slices.Max(found))
}

// patroniPatience is for PostgreSQL to be set up, copied or rewound, and for sessions of
// 20 s to end.
const patroniPatience = 3 * time.Minute

// database is a PostgreSQL that Patroni looks after.
type database struct {
	t              *testing.T
	name, dir, bin string
	program        string // patroni
	port, rest     int
	run            *exec.Cmd
	exited         chan struct{}
	owner          *syscall.Credential // nil: who runs the test
}

const patroniConfig = `
scope: vivarium
name: %[1]s
restapi: {listen: "127.0.0.1:%[2]d", connect_address: "127.0.0.1:%[2]d"}
zookeeper: {hosts: [%[3]s]}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 1
    retry_timeout: 3
    synchronous_mode: true
    postgresql: {use_pg_rewind: true}
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: "127.0.0.1:%[4]d"
  connect_address: "127.0.0.1:%[4]d"
  data_dir: %[5]s/data
  bin_dir: %[6]s
  pgpass: %[5]s/pgpass
  authentication:
    superuser: {username: postgres, password: secret}
    replication: {username: replicator, password: secret}
  parameters: {unix_socket_directories: %[5]s, shared_buffers: 16MB}
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
`

func newDatabase(t *testing.T, name string, zookeeper []string) *database {
	t.Helper()
	d := &database{t: t, name: name}
	d.program, d.bin = patroniProgram(t)
	var err error
	d.dir, err = os.MkdirTemp("", "patroni-") // the test's own directory is closed to other users
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(d.dir) })
	ports := harness.FreePorts(t, 2)
	d.port, d.rest = ports[0], ports[1]
	if os.Getuid() == 0 {
		u, err := user.Lookup("postgres")
		if err != nil {
			t.Skipf("PostgreSQL does not run as root: %v", err)
		}
		uid, err := strconv.ParseUint(u.Uid, 10, 32)
		require.NoError(t, err)
		gid, err := strconv.ParseUint(u.Gid, 10, 32)
		require.NoError(t, err)
		d.owner = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
		require.NoError(t, os.Chown(d.dir, int(uid), int(gid)))
	}
	quoted := make([]string, len(zookeeper))
	for i, a := range zookeeper {
		quoted[i] = strconv.Quote(a)
	}
	text := fmt.Sprintf(patroniConfig, name, d.rest, strings.Join(quoted, ", "), d.port, d.dir, d.bin)
	require.NoError(t, os.WriteFile(d.file("patroni.yml"), []byte(text), 0o644)) //nolint:gosec // another user reads it
	d.start()
	t.Cleanup(func() {
		d.kill()
		if t.Failed() {
			log, err := os.ReadFile(d.file("log"))
			t.Logf("%s: %v\n%s", name, err, log[max(0, len(log)-4000):])
		}
	})
	return d
}

func (d *database) file(name string) string { return filepath.Join(d.dir, name) }

func (d *database) start() {
	d.t.Helper()
	log, err := os.OpenFile(d.file("log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(d.t, err)
	defer log.Close()
	d.run, d.exited = exec.Command(d.program, d.file("patroni.yml")), make(chan struct{})
	d.run.Dir, d.run.Stdout, d.run.Stderr = d.dir, log, log
	d.run.SysProcAttr = &syscall.SysProcAttr{Credential: d.owner, Pdeathsig: syscall.SIGTERM}
	require.NoError(d.t, d.run.Start())
	go func() {
		defer close(d.exited)
		d.run.Wait()
	}()
}

// kill is a machine that goes down: Patroni and its PostgreSQL at once.
func (d *database) kill() {
	d.run.Process.Kill()
	<-d.exited
	text, err := os.ReadFile(d.file("data/postmaster.pid"))
	if err != nil {
		return // it does not run
	}
	line, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(line)
	require.NoError(d.t, err)
	if syscall.Kill(pid, syscall.SIGKILL) == nil {
		harness.WaitFor(d.t, "PostgreSQL to end", func() bool { return syscall.Kill(pid, 0) != nil })
	}
}

// is asks Patroni whether the database is primary, replica or sync, a replica that the
// primary waits for.
func (d *database) is(role string) bool {
	res, err := (&http.Client{Timeout: time.Second}).Get(fmt.Sprintf("http://127.0.0.1:%d/%s", d.rest, role))
	if err != nil {
		return false
	}
	res.Body.Close()
	return res.StatusCode == http.StatusOK
}

// query runs SQL and returns what it says.
func (d *database) query(sql string) (string, error) {
	ctx, cancel := context.WithTimeout(d.t.Context(), 20*time.Second)
	defer cancel()
	out, err := exec.CommandContext(ctx, filepath.Join(d.bin, "psql"), "-h", "127.0.0.1", "-p", strconv.Itoa(d.port), "-U", "postgres", "-Atqc", sql).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// TestPatroni has Patroni keep a PostgreSQL and its replica, with ours as its ZooKeeper.
// The death of ZooKeeper's leader is no reason to change anything; that of the primary
// makes the replica take over, with every row that was committed.
func TestPatroni(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a minute: a lost primary is missed after 20 s")
	}
	now := buildPrograms(t, harness.Root)
	e := startMembers(t, 3, now)
	one, two := newDatabase(t, "one", e.addrs()), newDatabase(t, "two", e.addrs())
	primary, replica := one, two
	harness.WaitUpTo(t, patroniPatience, "a primary and a replica that it waits for", func() bool {
		if two.is("primary") {
			primary, replica = two, one
		}
		return primary.is("primary") && replica.is("sync")
	})
	rows := 0
	insert := func(n int) {
		for range n {
			out, err := primary.query(fmt.Sprintf("insert into kept values (%d)", rows))
			require.NoError(t, err, out)
			rows++
		}
	}
	out, err := primary.query("create table kept (n int)")
	require.NoError(t, err, out)
	insert(10)

	killed := e.leader()
	killed.Kill()
	insert(10)
	require.True(t, primary.is("primary"), "ZooKeeper has another leader, PostgreSQL the same")
	e.start(killed, now)
	harness.WaitUpTo(t, patroniPatience, "the replica to be in step", func() bool { return replica.is("sync") })
	insert(10)
	require.True(t, primary.is("primary"))

	primary.kill()
	harness.WaitUpTo(t, patroniPatience, "the replica to take over", func() bool {
		recovering, err := replica.query("select pg_is_in_recovery()") // it has the lock before it takes writes
		return replica.is("primary") && err == nil && recovering == "f"
	})
	former := primary
	primary, replica = replica, primary
	insert(10)
	former.start()
	harness.WaitUpTo(t, patroniPatience, "the former primary to follow", func() bool { return former.is("sync") })
	for _, d := range []*database{primary, replica} {
		out, err := d.query("select count(distinct n) from kept")
		require.NoError(t, err, out)
		require.Equal(t, strconv.Itoa(rows), out, d.name)
	}
}
