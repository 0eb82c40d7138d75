package dircheck

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// An mq.Cluster or mq.Node runs brokers and ZooKeeper servers, its members, in one process. Each member has a
// subdirectory of the process's directory, such as mq-1 or zk-1. This file finds the members, and repairs them
// together.

// Mode says how far a repair goes.
type Mode int

// The modes. Each includes those before it.
const (
	Plan          Mode = iota // reports, and changes nothing
	Apply                     // repairs the files
	RecoverTopics             // lets the next start bring back the topics that the ensemble has forgotten
)

// process lists the brokers and ZooKeeper servers that share the directory of a cluster or a node.
type process struct {
	brokers, servers []string // paths; those of brokers may be gone
	// hasMembersFile says that a cluster has saved its members here. So the ensemble has no other files, and no other
	// servers.
	hasMembersFile bool
}

// findProcess lists the members in a directory.
func findProcess(root string) (p process) {
	for _, dir := range clusterdir.Parents(root) {
		entries, _ := os.ReadDir(dir) // it need not exist
		for _, e := range entries {
			path := filepath.Join(dir, e.Name())
			if clusterdir.Broker.Matches(e.Name()) {
				p.brokers = append(p.brokers, path)
			} else if clusterdir.Server.Matches(e.Name()) {
				p.servers = append(p.servers, path)
			}
		}
	}

	// A cluster also lists its members in a file, which reveals a broker whose directory is gone.
	for _, name := range clusterdir.Listed(vfs.OS, root) {
		path := filepath.Join(root, name)
		if clusterdir.Server.Matches(name) {
			p.hasMembersFile = true
		} else if clusterdir.Broker.Matches(name) && !slices.Contains(p.brokers, path) {
			p.brokers = append(p.brokers, path)
		}
	}
	return p
}

// absolute returns the absolute form of a path, or the path itself if the working directory is unknown.
func absolute(path string) string {
	full, _ := filepath.Abs(path)
	return cmp.Or(full, path)
}

// processAround returns the process that a broker's directory belongs to. It is zero for a broker on its own.
func processAround(dir string) process {
	dir = absolute(dir)
	if !clusterdir.Broker.Matches(filepath.Base(dir)) {
		return process{}
	}
	root := filepath.Dir(dir)
	if filepath.Base(root) == "mq" && exists(filepath.Join(root, "..", "zk")) { // the split layout
		root = filepath.Dir(root)
	}
	return findProcess(root)
}

// RepairAll is Repair on the operating system's disk, for the directory of a broker, a node or a cluster. It compares
// a broker's files with the znodes of the servers beside it.
func RepairAll(ctx context.Context, dir string, mode Mode) (all Report, _ error) {
	p := findProcess(dir)
	if len(p.brokers) == 0 || exists(filepath.Join(dir, identityFile)) { // dir is a single broker's
		return repairBroker(ctx, vfs.OS, dir, mode, processAround(dir))
	}
	if err := p.refuseMode(mode); err != nil {
		return all, err
	}

	for _, broker := range p.brokers { // before a server's files are changed
		if err := logdir.CheckVersion(vfs.OS, broker); err != nil {
			return all, err
		}
	}
	for _, server := range p.servers {
		report, err := p.repairServer(server, mode)
		all.add(report)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return all, err
		}
	}

	for _, broker := range p.brokers {
		report, err := repairBroker(ctx, vfs.OS, broker, mode, p)
		all.add(report)
		if err != nil {
			return all, err
		}
	}
	return all, nil
}

func (r *Report) add(other Report) {
	r.Damage = append(r.Damage, other.Damage...)
	r.Lost = append(r.Lost, other.Lost...)
	r.Left = append(r.Left, other.Left...)
	r.Notes = append(r.Notes, other.Notes...)
	r.Aside = cmp.Or(r.Aside, other.Aside)
}

// mayHaveLogDir reports whether a server may only seem damaged, because its log is in a separate dataLogDir.
func (p process) mayHaveLogDir(server string, found zk.DataDirRepair) bool {
	return len(found.Damage) > 0 && !p.hasMembersFile && !exists(filepath.Join(server, "log"))
}

func (p process) repairServer(dir string, mode Mode) (report Report, _ error) {
	found, err := zk.RepairDataDir(dir, "", false) // only reports
	if err != nil || len(found.Damage) == 0 {
		return report, err
	}
	if p.mayHaveLogDir(dir, found) {
		report.Left = []string{dir + " has no log: call zk.RepairDataDir, with the server's DataLogDir if it has one"}
		return report, nil
	}

	report.Damage = found.Damage
	for _, line := range found.Lost {
		report.Lost = append(report.Lost, dir+": "+line)
	}
	if mode == Plan {
		return report, nil
	}
	_, err = zk.RepairDataDir(dir, "", true) // repairs
	return report, err
}
