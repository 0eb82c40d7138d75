package dircheck

import (
	"math"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

// This file reads a cluster's metadata from the files of its stopped ZooKeeper servers. The type process describes the
// brokers and servers under one directory. If that has a members file, the ensemble has no servers or files elsewhere.

// znodes is what a stopped ensemble knows of a cluster.
type znodes struct {
	clusterID   string
	directories map[int32][]zklayout.Directory // by broker
	topics      map[string]zklayout.Topic
	names       map[zklayout.ID]string
	states      map[string]zklayout.PartitionState // by path
	deleted     map[zklayout.ID]bool
}

func newZnodes() *znodes {
	return &znodes{
		directories: map[int32][]zklayout.Directory{}, topics: map[string]zklayout.Topic{}, names: map[zklayout.ID]string{},
		states: map[string]zklayout.PartitionState{}, deleted: map[zklayout.ID]bool{},
	}
}

// add takes a znode. One that cannot be decoded counts as absent, as it does for a broker.
func (z *znodes) add(path string, data []byte) {
	switch ref := zklayout.ParsePath(path); ref.Kind {
	case zklayout.KindClusterID:
		z.clusterID, _ = zklayout.DecodeClusterID(data)
	case zklayout.KindIncarnation:
		if incarnation, err := zklayout.DecodeIncarnation(data); err == nil {
			z.directories[ref.Broker] = incarnation.Directories
		}
	case zklayout.KindTopic:
		if t, err := zklayout.DecodeTopic(data); err == nil {
			z.topics[ref.Topic] = t
			z.names[t.ID] = ref.Topic
		}
	case zklayout.KindState:
		if state, err := zklayout.DecodeState(data); err == nil {
			z.states[path] = state
		}
	case zklayout.KindTombstone:
		z.deleted[ref.ID] = true
	}
}

// knownPartitions returns how many partitions of a topic the znodes account for: all, if the topic is being deleted.
func (z *znodes) knownPartitions(id zklayout.ID) int {
	if z.deleted[id] {
		return math.MaxInt
	}
	return len(z.topics[z.names[id]].Replicas)
}

// newestServer returns the directory of the server with the highest zxid, whose history the next start will have, or ""
// if all are gone. known is false if the files here cannot decide that: a server runs, or has its log or some of its
// peers elsewhere.
func (p process) newestServer() (newest string, known bool) {
	zxid := int64(-1)
	for _, dir := range p.servers {
		const apply = false // only inspect the directory
		found, err := zk.RepairDataDir(dir, "", apply)
		allHere := p.hasMembersFile || (found.Voters > 0 && found.Voters <= len(p.servers))
		if err != nil || !allHere || p.mayHaveLogDir(dir, found) { // its log may be in a separate dataLogDir
			return "", false
		}
		if found.Zxid > zxid {
			newest, zxid = dir, found.Zxid
		}
	}
	return newest, p.hasMembersFile || newest != ""
}

// splitChroot splits the path of a znode of the brokers into their chroot and the rest. It recognizes only the znodes
// that a repair needs.
func splitChroot(path string) (chroot, rest string, ok bool) {
	if at := strings.Index(path, zklayout.BrokersPath+"/"); at >= 0 {
		return path[:at], path[at:], true
	}
	chroot, ok = strings.CutSuffix(path, zklayout.ClusterIDPath)
	return chroot, zklayout.ClusterIDPath, ok
}

// readZnodes returns what the ensemble will know of a cluster after its own repair. The result is empty if the ensemble
// has lost the cluster, and nil if the files here cannot decide that. Of several chroots it takes the one with the
// cluster's id.
func (p process) readZnodes(clusterID string) *znodes {
	server, known := p.newestServer()
	switch {
	case !known:
		return nil
	case server == "":
		return newZnodes()
	}

	readAny := false
	chroots := map[string]*znodes{}
	_ = zk.ReadDataDir(server, "", func(path string, data []byte) { // despite an error, it visits the intact znodes
		readAny = true
		chroot, rest, ok := splitChroot(path)
		if !ok {
			return
		}
		if chroots[chroot] == nil {
			chroots[chroot] = newZnodes()
		}
		chroots[chroot].add(rest, data)
	})

	if !readAny {
		return nil
	}
	if len(chroots) == 0 { // the tree is readable, and has no cluster
		return newZnodes()
	}
	for _, z := range chroots {
		if len(chroots) == 1 || (clusterID != "" && z.clusterID == clusterID) {
			return z
		}
	}
	return nil // none of several clusters is known to be this one
}
