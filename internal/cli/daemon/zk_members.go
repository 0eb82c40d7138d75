package daemon

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// memberKeeper keeps the dynamic configuration file up to date with the ensemble's membership, or warns that zoo.cfg is
// out of date. A server that has lost its disk learns only from these files whom to sync from.
type memberKeeper struct {
	file    *zk.FileConfig
	log     *slog.Logger
	changes chan zk.Membership // the newest that keep has not seen
	done    chan struct{}      // closed when keep has returned
}

func newMemberKeeper(file *zk.FileConfig, log *slog.Logger) *memberKeeper {
	return &memberKeeper{file: file, log: log, changes: make(chan zk.Membership, 1), done: make(chan struct{})}
}

// onMembership is the callback Config.OnMembership. It never blocks.
func (k *memberKeeper) onMembership(m zk.Membership) {
	for {
		select {
		case k.changes <- m:
			return
		default:
		}
		select {
		case <-k.changes: // drop the outdated membership
		default:
		}
	}
}

// keep writes each new membership to the file. It runs until close is called, which must be after the server has
// stopped.
func (k *memberKeeper) keep() {
	defer close(k.done)
	previous := membersText(k.file.Members)
	warnedOfZooCfg := false
	for first := true; ; first = false {
		m, more := <-k.changes
		if !more {
			return
		}
		current := membersText(k.keepWildcardHost(m.Servers))
		if m.Version == 0 || current == previous { // version 0 comes from the file and was never committed
			continue
		}

		if first { // the file was already out of date when the server started
			k.log.Warn("the file names other servers than the configuration that this server has stored, which takes precedence",
				"file", k.file.MembersFile(), "names", oneLine(previous), "stored", oneLine(current))
		}

		previous = current
		if k.file.DynamicConfigFile != "" {
			k.writeDynamicFile(current)
		} else if !warnedOfZooCfg {
			warnedOfZooCfg = true
			k.log.Warn("zoo.cfg is out of date: put the servers of the ensemble into it, or into a file that its key dynamicConfigFile names, which is then kept up to date. "+lostDiskHint,
				"file", k.file.File, "servers", oneLine(current))
		}
	}
}

func (k *memberKeeper) writeDynamicFile(members string) {
	path := k.file.DynamicConfigFile
	if err := replaceFile(path, members); err != nil {
		k.log.Error("the new configuration is not in its file. "+lostDiskHint, "file", path, "err", err, "servers", oneLine(members))
		return
	}
	k.log.Info("configuration written", "file", path)
}

const lostDiskHint = "If this server lost its disk, it would ask only the servers that the file names for its state, and with -new it would begin an ensemble of its own"

func (k *memberKeeper) close() {
	close(k.changes)
	<-k.done
}

// keepWildcardHost returns servers as this server's file should list them. Where the file has the wildcard host, which
// stands for this server, the wildcard stays, although the ensemble knows the server by name.
func (k *memberKeeper) keepWildcardHost(servers []zk.ServerSpec) []zk.ServerSpec {
	servers = slices.Clone(servers)
	for i := range servers {
		s := &servers[i]
		at := slices.IndexFunc(k.file.Members, func(m zk.ServerSpec) bool { return m.ID == s.ID })
		if at < 0 {
			continue
		}
		host, _, _ := net.SplitHostPort(k.file.Members[at].Peer)
		if ip, err := netip.ParseAddr(host); err == nil && ip.IsUnspecified() {
			s.Peer = withHost(host, s.Peer)
			s.Election = withHost(host, s.Election)
		}
	}
	return servers
}

func withHost(host, address string) string {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return address
	}
	return net.JoinHostPort(host, port)
}

// membersText returns the text of a dynamic configuration file, without the version that Apache ZooKeeper rejects
// there.
func membersText(servers []zk.ServerSpec) string {
	text, _, _ := strings.Cut(zk.FormatMembers(servers, 0), "version=")
	return text
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

// replaceFile replaces a file's contents atomically and durably. Its permissions and symbolic links to it stay.
func replaceFile(path, text string) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}

	info, err := os.Stat(path)
	if err != nil {
		return err
	}

	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*.tmp")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // fails harmlessly after the rename

	_, err = f.WriteString(text)
	if err := errors.Join(err, f.Chmod(info.Mode().Perm()), f.Sync(), f.Close()); err != nil {
		return err
	}
	return vfs.Rename(vfs.OS, f.Name(), path)
}
