package dircheck

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// A broker with intact logs may still be unable to serve, because its identity or the ensemble's znodes disagree with
// those logs. This file finds such cases. Only a starting broker can write znodes, so the repair leaves it a
// logdir.Consent: a file with the operator's permission to accept the logs as they are.
//
//	the case                                         found by        the consent's field
//	the directory's identity file is bad or missing  planConsent     Trust: the directory is this broker's
//	the ensemble has lost the cluster's id           planConsent     NewCluster: take the new id
//	a partition's last in-sync replica is untrusted  planTrust       Trust: serve with the records that are there
//	a topic has files but no znodes ("forgotten")    planForgotten   RecoverTopics: create it again
//
// The last consent is given only if the operator has asked for it, by the Mode of the same name.
//
// Each finding also goes into the report: Damage has what the repair mends, Lost what that costs, and Left what it
// cannot mend. A repair is applied only if it has found Damage.

const lostTailText = "the records behind the end of the files, if there were any"

// refuseMode returns an error if the mode does not suit p, the brokers and servers that share a parent directory.
func (p process) refuseMode(mode Mode) error {
	if mode == RecoverTopics && len(p.brokers) > 1 {
		return errSeveralBrokers(len(p.brokers))
	}
	return nil
}

func errSeveralBrokers(n int) error {
	return fmt.Errorf("forgotten topics can be recovered only in a cluster of one broker, and this one has %d", n)
}

// planConsent decides what the next start has to be allowed. stored are the partitions that have or had files.
func (r *repair) planConsent(stored map[logdir.Key]partition.SalvageConfig) error {
	owner, identityErr := logdir.ReadOwner(r.disk, r.root) // the ids of the directory and of its cluster
	z := r.process.readZnodes(owner.Cluster)
	if isAccessError(identityErr) && !errors.Is(identityErr, fs.ErrNotExist) {
		r.Left = append(r.Left, identityErr.Error())
		return nil
	}
	if identityErr != nil {
		r.consent.Trust = true
		r.addDamageUnless(r.earlierConsent.Trust, fmt.Sprintf("%v; the next start rewrites it", identityErr))
	}
	if z == nil { // the ensemble's files cannot be read here, so there is nothing to compare with
		if r.mode == RecoverTopics {
			r.consent.RecoverTopics = true
			r.consent.Trust = true
			r.addDamageUnless(r.earlierConsent.RecoverTopics, "ZooKeeper's files are not here: the next start finds the topics that it has forgotten")
		}
		return nil
	}

	broker, _ := clusterdir.Broker.ID(filepath.Base(absolute(r.root))) // the id in the directory's name
	dirRegistered := slices.ContainsFunc(z.directories[broker], func(d zklayout.Directory) bool { return d.ID == owner.Directory })
	if owner.Cluster != "" && owner.Cluster != z.clusterID {
		if len(z.directories) > 0 && !dirRegistered { // the ensemble knows brokers, but not this directory
			r.Left = append(r.Left, fmt.Sprintf("%s belongs to cluster %s, and ZooKeeper's files beside it to cluster %s: put the right ones back",
				r.root, owner.Cluster, z.clusterID))
			return nil
		}
		r.consent.NewCluster = true
		r.addDamageUnless(r.earlierConsent.NewCluster, "ZooKeeper has lost the cluster's id; the next start gives the cluster a new one")
	}
	if !r.earlierConsent.Trust {
		r.planTrust(z, broker, dirRegistered, stored)
	}
	return r.planForgotten(z, stored)
}

// addDamageUnless reports damage that needs a consent, unless an earlier repair has given that consent already.
func (r *repair) addDamageUnless(alreadyGiven bool, damage string) {
	if !alreadyGiven {
		r.Damage = append(r.Damage, damage)
	}
}

// planTrust finds the partitions that would stay without a leader: this broker is their whole ISR, but the cluster does
// not trust its files. dirRegistered says that the ensemble knows the broker's directory.
func (r *repair) planTrust(z *znodes, broker int32, dirRegistered bool, stored map[logdir.Key]partition.SalvageConfig) {
	for _, name := range slices.Sorted(maps.Keys(z.topics)) {
		topic := z.topics[name]
		var leaderless, mayLoseAll, mayLoseTail []string // partition numbers
		for i := range int32(len(topic.Replicas)) {
			state := z.states[zklayout.StatePath(name, i)]
			lastInSync := slices.Equal(state.Complete(), []int32{broker})
			mayHaveLostData := slices.Contains(state.Untrusted, broker) // since it joined the ISR
			trusted := dirRegistered && !mayHaveLostData
			if !lastInSync || trusted {
				continue
			}
			key := logdir.Key{Topic: topic.ID, Index: i}
			if salvage := r.diskSalvages[key]; salvage != nil && len(salvage.Lost) > 0 && len(topic.Replicas[i]) == 1 {
				continue // a damaged only replica: the plan to salvage it reports the loss, and needs no consent
			}

			index := strconv.Itoa(int(i))
			leaderless = append(leaderless, index)
			_, hasFiles := stored[key]
			_, hasWatermark := r.watermarks[key]                         // the broker has saved a high watermark for it
			merelyEmpty := !hasFiles && hasWatermark && !mayHaveLostData // an empty replica needs no files
			if !hasFiles && !merelyEmpty {
				mayLoseAll = append(mayLoseAll, index)
			} else if mayHaveLostData {
				mayLoseTail = append(mayLoseTail, index)
			}
		}

		if len(leaderless) > 0 {
			r.consent.Trust = true
			r.Damage = append(r.Damage, partitionsLabel(name, leaderless)+": the cluster does not trust the last replica in sync")
		}
		if len(mayLoseAll) > 0 {
			r.Lost = append(r.Lost, partitionsLabel(name, mayLoseAll)+": all records, if there were any and no other broker has them")
		}
		if len(mayLoseTail) > 0 {
			r.Lost = append(r.Lost, partitionsLabel(name, mayLoseTail)+": "+lostTailText)
		}
	}
}

func partitionsLabel(topic string, indexes []string) string {
	if len(indexes) == 1 {
		return fmt.Sprintf("topic %s partition %s", topic, indexes[0])
	}
	return fmt.Sprintf("topic %s partitions %s", topic, strings.Join(indexes, ", "))
}

// planForgotten reports the topics that have files here, and that the ensemble does not know. In the mode RecoverTopics
// it consents to their recovery, which is possible only in a cluster of one broker.
func (r *repair) planForgotten(z *znodes, stored map[logdir.Key]partition.SalvageConfig) error {
	brokers := max(len(z.directories), len(r.process.brokers))
	if r.mode == RecoverTopics && brokers > 1 {
		return errSeveralBrokers(brokers)
	}
	if r.earlierConsent.RecoverTopics {
		return nil
	}

	taken := map[string]bool{} // names that a recovered topic cannot get
	for name := range z.topics {
		taken[name] = true
	}
	for _, f := range logdir.FindForgotten(maps.Keys(stored), maps.Keys(r.watermarks), r.topicNames, z.knownPartitions) {
		found := f.String() + ": ZooKeeper has forgotten it, and its records are on the disk"
		switch {
		case brokers > 1:
			r.Lost = append(r.Lost, found+", in "+r.path(topicsDir, f.ID.String()))
		case r.mode != RecoverTopics:
			r.Left = append(r.Left, found+"; to bring it back, run "+logdir.RecoverAdvice(r.root))
		case f.Known > 0: // only the topic's later partitions are forgotten
			r.consent.RecoverTopics = true
			r.Damage = append(r.Damage, found+"; the next start brings it back")
		default:
			name := f.RecoveredName(func(name string) bool { return taken[name] })
			taken[name] = true
			r.consent.RecoverTopics = true
			r.Damage = append(r.Damage, found+"; the next start brings it back as "+name)
			r.Lost = append(r.Lost, f.String()+": its settings and ACLs; it gets unlimited retention, and an authorizer admits only super users")
		}
	}
	r.consent.Trust = r.consent.Trust || r.consent.RecoverTopics // the ensemble may have forgotten the directory too
	return nil
}
