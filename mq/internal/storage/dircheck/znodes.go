package dircheck

import (
	"math"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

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

// newestServer returns the server whose history the next start will have, or "" if all are gone. It returns false if
// the directory does not tell: a server runs, or has its log or some of its peers elsewhere.
func (p process) newestServer() (newest string, known bool) {
	zxid := int64(-1)
	for _, dir := range p.servers {
		found, err := zk.RepairDataDir(dir, "", false)
		allHere := p.hasMembersFile || (found.Voters > 0 && found.Voters <= len(p.servers))
		if err != nil || !allHere || p.mayHaveLogDir(dir, found) {
			return "", false
		}
		if found.Zxid > zxid {
			newest, zxid = dir, found.Zxid
		}
	}
	return newest, p.hasMembersFile || newest != ""
}

// readZnodes returns what the ensemble will know of a cluster after its own repair, or nil if the directory does not
// tell. Of several chroots it takes the one with the cluster's id.
func (p process) readZnodes(clusterID string) *znodes {
	server, known := p.newestServer()
	switch {
	case !known:
		return nil
	case server == "":
		return newZnodes()
	}

	read, chroots := false, map[string]*znodes{}
	_ = zk.ReadDataDir(server, "", func(path string, data []byte) { // it visits what is left despite damage
		read = true
		at := strings.Index(path, zklayout.BrokersPath+"/")
		if at < 0 && strings.HasSuffix(path, zklayout.ClusterIDPath) {
			at = len(path) - len(zklayout.ClusterIDPath)
		}
		if at < 0 {
			return
		}
		if chroots[path[:at]] == nil {
			chroots[path[:at]] = newZnodes()
		}
		chroots[path[:at]].add(path[at:], data)
	})

	for _, z := range chroots {
		if len(chroots) == 1 || (clusterID != "" && z.clusterID == clusterID) {
			return z
		}
	}
	if !read || len(chroots) > 1 {
		return nil
	}
	return newZnodes()
}
