package sicknode

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
)

// fault is one kind of fault.
type fault struct {
	name  string
	needs privilege
	// inject begins the fault. It returns what ends its cause, or nil if there is nothing left to end.
	inject func(r *run, victim *node) (end func())
	// hold is how long the cause lasts at least. 0: the flag -hold.
	hold time.Duration
	// allNodes is set if no node stays healthy.
	allNodes bool
	// changesFiles is set if the victim's files are no longer what it wrote. All replicas are read afterwards.
	changesFiles bool
}

// catalogue returns every kind of fault, in families.
func catalogue() [][]fault {
	return [][]fault{
		{
			{name: "kill", inject: kill},
			{name: "kill-restart", inject: whileDown(func(*run, *node) {})},
			{name: "kill-all", inject: killEveryNode, allNodes: true},
			{name: "stop", inject: stop},
		},
		networkFaults(),
		clockFaults(),
		{
			{name: "full", needs: loopDevices, inject: fill(false)},
			{name: "full-refilled", needs: loopDevices, inject: fill(true)},
			{name: "freeze", needs: loopDevices, inject: freeze},
		},
		{
			{name: "wipe", inject: whileDown(wipe), changesFiles: true},
			{name: "restore", inject: restore(false), changesFiles: true},
			{name: "restore-kill-all", inject: restore(true), changesFiles: true, allNodes: true},
			{name: "damage-segment", inject: whileDown(damage(flipBit, segments)), changesFiles: true},
			{name: "damage-running", inject: whileRunning(damage(flipBit, segments)), changesFiles: true},
			{name: "damage-cut", inject: whileDown(damage(cutInHalf, segments)), changesFiles: true},
			{name: "damage-remove", inject: whileDown(damage(remove, segments)), changesFiles: true},
			{name: "damage-journal", inject: whileDown(damageJournal), changesFiles: true},
			{name: "damage-zk-log", inject: whileDown(damage(flipBit, "zk-*/log/*.seg")), changesFiles: true},
			{name: "damage-metadata", inject: whileDown(damageMetadata), changesFiles: true},
		},
	}
}

func kill(r *run, victim *node) func() {
	victim.kill()
	return func() { victim.start(r.t) }
}

func killEveryNode(r *run, _ *node) func() {
	killAll(r.nodes)
	r.startNodes()
	return nil
}

func stop(_ *run, victim *node) func() {
	victim.signal(syscall.SIGSTOP)
	return func() { victim.signal(syscall.SIGCONT) }
}

// whileDown kills the victim, changes its files and starts it again at once.
func whileDown(change func(*run, *node)) func(*run, *node) func() {
	return func(r *run, victim *node) func() {
		victim.kill()
		change(r, victim)
		victim.start(r.t)
		return nil
	}
}

func whileRunning(change func(*run, *node)) func(*run, *node) func() {
	return func(r *run, victim *node) func() {
		change(r, victim)
		return nil
	}
}

// networkFaults are named VERDICT[-PORT][-DIRECTION]. Clients reach every node, except under "unplug".
//
// Without a port, "in" filters all packets from the other nodes to the victim, and "out" those from it. With a port,
// "in" filters the packets to that port of the victim, and "out" those from the victim to that port of the others.
func networkFaults() []fault {
	faults := []fault{
		{name: "unplug", needs: packetFilter, inject: unplug},
		{name: "drop-one-link", needs: packetFilter, inject: dropOneLink},
		// TCP retransmits after about 51 s and 102 s, so a link that is not dialled anew heals 45 s late.
		{name: "drop-long", needs: packetFilter, inject: filter("drop", "", ""), hold: 55 * time.Second},
	}
	for _, verdict := range []string{"drop", "reject"} {
		for _, port := range []string{"", "-kafka", "-quorum"} {
			for _, direction := range []string{"", "-in", "-out"} {
				faults = append(faults, fault{name: verdict + port + direction, needs: packetFilter, inject: filter(verdict, port, direction)})
			}
		}
	}
	return faults
}

func filter(verdict, port, direction string) func(*run, *node) func() {
	if verdict == "reject" {
		verdict = "reject with tcp reset"
	}
	rule := func(from, to *node) string {
		match := "meta l4proto tcp"
		switch port {
		case "-kafka":
			match = fmt.Sprint("tcp dport ", to.ports.kafka)
		case "-quorum":
			match = fmt.Sprint("tcp dport ", to.ports.quorum)
		}
		return fmt.Sprintf("peers ip saddr %s ip daddr %s %s %s", from.host, to.host, match, verdict)
	}
	return func(r *run, victim *node) func() {
		var rules []string
		for _, other := range r.nodes {
			if other != victim && direction != "-out" {
				rules = append(rules, rule(other, victim))
			}
			if other != victim && direction != "-in" {
				rules = append(rules, rule(victim, other))
			}
		}
		return addRules(r, rules...)
	}
}

func unplug(r *run, victim *node) func() {
	host := victim.host
	return addRules(r, "peers ip saddr "+host+" drop", "peers ip daddr "+host+" drop", "clients ip saddr "+host+" drop")
}

func dropOneLink(r *run, victim *node) func() {
	const rule = "peers ip saddr %s ip daddr %s drop"
	other := r.nodes[(victim.id+r.rand.IntN(2))%len(r.nodes)]
	r.logf("the link to node %d", other.id)
	return addRules(r, fmt.Sprintf(rule, victim.host, other.host), fmt.Sprintf(rule, other.host, victim.host))
}

// addRules adds rules of the form "CHAIN MATCH VERDICT" in one step, and returns what removes them.
func addRules(r *run, rules ...string) func() {
	const add = "add rule ip faults "
	shell(r.t, `nft "$1"`, add+strings.Join(rules, "\n"+add))
	return func() { shell(r.t, "nft flush table ip faults") }
}

// fill takes all free space of the victim's volume. With again it also takes whatever the node frees, as a neighbour
// does that keeps writing.
func fill(again bool) func(*run, *node) func() {
	return func(r *run, victim *node) func() {
		ballast, err := os.Create(filepath.Join(victim.volume, "ballast"))
		require.NoError(r.t, err)
		size, err := growToFill(ballast, 0)
		require.NoError(r.t, err)
		var refiller sync.WaitGroup
		done := make(chan struct{})
		if again {
			refiller.Go(func() {
				for err == nil && wait(done, 200*time.Millisecond) && r.ctx.Err() == nil {
					size, err = growToFill(ballast, size)
				}
			})
		}
		return func() {
			close(done)
			refiller.Wait()
			require.NoError(r.t, errors.Join(err, ballast.Close(), os.Remove(ballast.Name())))
		}
	}
}

// growToFill allocates space behind size until not one block is left, and returns the new size.
func growToFill(file *os.File, size int64) (int64, error) {
	for step := int64(64 << 20); step >= 1<<10; {
		switch err := syscall.Fallocate(int(file.Fd()), 0, size, step); err {
		case nil:
			size += step
		case syscall.ENOSPC:
			step /= 2
		case syscall.EINTR:
		default:
			return size, err
		}
	}
	return size, nil
}

func freeze(r *run, victim *node) func() {
	volumeIoctl(r.t, victim.volume, ioctlFreeze)
	return func() { volumeIoctl(r.t, victim.volume, ioctlThaw) }
}

func wipe(r *run, victim *node) {
	require.NoError(r.t, os.RemoveAll(victim.data()))
}

// restore takes a snapshot of the victim's directory, lets clients write on, and starts the victim from the snapshot.
func restore(killOthers bool) func(*run, *node) func() {
	return func(r *run, victim *node) func() {
		snapshot := filepath.Join(victim.volume, "snapshot")
		victim.signal(syscall.SIGSTOP)
		r.await("SIGSTOP to take effect", patience, func() string { return unless(victim.stopped(), "a thread runs") })
		shell(r.t, `cp -a "$1" "$2"`, victim.data(), snapshot)
		victim.signal(syscall.SIGCONT)
		r.pass(3 * time.Second)
		r.awaitWhole(patience)
		if killOthers {
			killAll(r.nodes)
		}
		victim.kill()
		wipe(r, victim)
		require.NoError(r.t, os.Rename(snapshot, victim.data()))
		r.startNodes()
		return nil
	}
}

// segments matches those of all partitions with files of their own.
const segments = "mq-*/topics/*/[0-9]*/log/*.seg"

// damage applies how to the fullest of the files in the victim's data directory that match pattern.
func damage(how func(r *run, path string, used []byte), pattern string) func(*run, *node) {
	return func(r *run, victim *node) {
		var fullest string
		var most []byte
		for _, path := range matches(r, victim, pattern) {
			if used := usedBytes(r, path); len(used) > len(most) {
				fullest, most = path, used
			}
		}
		require.NotEmpty(r.t, most, "no file matches %s", pattern)
		how(r, fullest, most)
	}
}

// damageJournal flips a bit in the journal of packed partitions. The repair of a journal gives its replicas files of
// their own, so the node may have no journal the next time; then the bit is in a segment.
func damageJournal(r *run, victim *node) {
	pattern := "mq-*/topics/packed/*.seg"
	if victim.unpacked && len(matches(r, victim, pattern)) == 0 {
		r.logf("node %d has had no journal since the last one was repaired", victim.id)
		pattern = segments
	}
	damage(flipBit, pattern)(r, victim)
	victim.unpacked = true
}

// damageMetadata flips a bit in one of the small files. It spares broker.json and myid: a node never guesses its
// identity, and so needs a person then.
func damageMetadata(r *run, victim *node) {
	patterns := []string{
		"mq-*/offsets", "mq-*/boot", "mq-*/mount", "mq-*/topics/packed/MANIFEST",
		"mq-*/topics/*/[0-9]*/meta", "mq-*/topics/*/[0-9]*/state", "mq-*/topics/*/[0-9]*/log/MANIFEST",
		"zk-*/epochs", "zk-*/voters", "zk-*/log/MANIFEST",
	}
	patterns = slices.DeleteFunc(patterns, func(pattern string) bool { return len(matches(r, victim, pattern)) == 0 })
	paths := matches(r, victim, patterns[r.rand.IntN(len(patterns))])
	path := paths[r.rand.IntN(len(paths))]
	victim.unpacked = victim.unpacked || filepath.Base(filepath.Dir(path)) == "packed"
	flipBit(r, path, usedBytes(r, path))
}

func matches(r *run, victim *node, pattern string) []string {
	paths, err := fs.Glob(os.DirFS(victim.data()), pattern)
	require.NoError(r.t, err)
	for i, path := range paths {
		paths[i] = filepath.Join(victim.data(), path)
	}
	return paths
}

// usedBytes returns a file's content without the zeros that were allocated ahead. A running node may have removed it.
func usedBytes(r *run, path string) []byte {
	content, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		require.NoError(r.t, err)
	}
	return bytes.TrimRight(content, "\x00")
}

// flipBit chooses the first half of the file: damage at its end could pass for a write that the kill has torn.
func flipBit(r *run, path string, used []byte) {
	at, bit := r.rand.IntN((len(used)+1)/2), r.rand.IntN(8)
	r.logf("bit %d of byte %d of %d in %s", bit, at, len(used), r.relative(path))
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	require.NoError(r.t, err)
	_, err = file.WriteAt([]byte{used[at] ^ 1<<bit}, int64(at))
	require.NoError(r.t, errors.Join(err, file.Close()))
}

func cutInHalf(r *run, path string, used []byte) {
	r.logf("%s cut from %d bytes to half", r.relative(path), len(used))
	require.NoError(r.t, os.Truncate(path, int64(len(used)/2)))
}

func remove(r *run, path string, _ []byte) {
	r.logf("%s removed", r.relative(path))
	require.NoError(r.t, os.Remove(path))
}
