package zklayout

import (
	"cmp"
	"maps"
	"slices"
)

// ReportsPath is the parent of all health reports.
const ReportsPath = "/brokers/reports"

// ReportPath is the znode of a broker's report on its disks and links. It exists only while the report is not empty.
func ReportPath(broker int32) string { return ReportsPath + "/" + itoa(broker) }

// DiskFault is the reason why a data directory accepts no records. The empty string means no fault.
type DiskFault string

// The faults of a data directory.
const (
	DiskFull    DiskFault = "full"
	DiskStalled DiskFault = "stalled" // calls neither return nor fail
	DiskFailing DiskFault = "failing" // writes fail, and not for lack of space
)

// Registration names one incarnation of a broker. The incarnation grows each time that the broker registers.
type Registration struct {
	Broker      int32 `json:"broker"`
	Incarnation int64 `json:"incarnation"`
}

// Report is the value of /brokers/reports/N. Only broker N writes it.
type Report struct {
	// Incarnation is the registration that reports. The report says nothing about any other.
	Incarnation int64     `json:"incarnation"`
	Disk        DiskFault `json:"disk,omitempty"`
	// Partitions are the partitions on the faulty disk, ascending for each topic. Nil means all, even of future topics.
	Partitions map[ID][]int32 `json:"partitions,omitzero"`
	// Unreached are the brokers whose inter-broker listeners do not respond to this one, ascending.
	Unreached []Registration `json:"unreached,omitempty"`
	// Acknowledged are the brokers that list this broker as Unreached, ascending. By naming them this broker shows that
	// it is alive, and so that the link is at fault.
	Acknowledged []int32 `json:"acknowledged,omitempty"`
}

// Empty reports whether the report names no disk fault and no broker.
func (r Report) Empty() bool { return r.Disk == "" && len(r.Unreached)+len(r.Acknowledged) == 0 }

// Equal reports whether two reports are the same.
func (r Report) Equal(o Report) bool {
	samePartitions := (r.Partitions == nil) == (o.Partitions == nil) && maps.EqualFunc(r.Partitions, o.Partitions, slices.Equal)
	sameDisk := r.Disk == o.Disk && samePartitions
	sameLinks := slices.Equal(r.Unreached, o.Unreached) && slices.Equal(r.Acknowledged, o.Acknowledged)
	return r.Incarnation == o.Incarnation && sameDisk && sameLinks
}

// onFaultyDisk reports whether the report names a disk fault that affects a partition.
func (r Report) onFaultyDisk(topic ID, partition int32) bool {
	_, listed := slices.BinarySearch(r.Partitions[topic], partition)
	return r.Disk != "" && (r.Partitions == nil || listed)
}

type reportJSON struct {
	Version int `json:"version"`
	Report
}

// EncodeReport returns the value of /brokers/reports/N.
func EncodeReport(r Report) []byte { return marshal(reportJSON{1, r}) }

// DecodeReport reads the value of /brokers/reports/N.
func DecodeReport(data []byte) (Report, error) {
	var v reportJSON
	if err := unmarshal("report", data, &v); err != nil {
		return Report{}, err
	}
	if v.Version < 1 {
		return Report{}, decodeError("report", data, errUnversioned)
	}
	return v.Report, nil
}

// Diagnosis says which brokers are sick, judging by all reports. A sick broker is registered but cannot serve, because
// its disk or its links to other brokers fail. It leaves its leaderships to healthy in-sync replicas.
//
// Every broker derives the same Diagnosis from the same znodes. The zero value says that all brokers are healthy. A
// Diagnosis is immutable.
type Diagnosis struct {
	live    map[int32]int64  // incarnations
	reports map[int32]Report // of those incarnations
	cut     []link           // the links that one broker has reported as broken, and the other has acknowledged
	blamed  []int32          // the brokers that give up their leaderships because of those links
}

// link is the network path from one broker to the listener of another.
type link struct{ from, to int32 }

func (l link) touches(broker int32) bool { return l.from == broker || l.to == broker }

// Diagnose evaluates the reports. live has the incarnation of each registered broker; Diagnose keeps neither map.
//
// A link is cut if one broker reports it and the other acknowledges that. Which of the two is at fault cannot be told,
// and does not matter: Diagnose blames as few brokers as it can, so that all the others reach each other.
func Diagnose(reports map[int32]Report, live map[int32]int64) Diagnosis {
	d := Diagnosis{live: maps.Clone(live), reports: maps.Clone(reports)}
	maps.DeleteFunc(d.reports, func(b int32, r Report) bool { return !d.registered(Registration{b, r.Incarnation}) })
	if len(d.reports) == 0 {
		return Diagnosis{}
	}
	var reported []link
	for _, from := range slices.Sorted(maps.Keys(d.reports)) {
		for _, to := range d.reports[from].Unreached {
			if !d.registered(to) || to.Broker == from {
				continue
			}
			reported = append(reported, link{from, to.Broker})
			if slices.Contains(d.reports[to.Broker].Acknowledged, from) {
				d.cut = append(d.cut, link{from, to.Broker})
			}
		}
	}

	// Each cut link needs one end that leads nothing. A broker whose whole disk has failed is such an end already.
	unresolved := slices.DeleteFunc(slices.Clone(d.cut), func(l link) bool { return d.Unfit(l.from) || d.Unfit(l.to) })
	for len(unresolved) > 0 {
		b := culprit(unresolved, reported)
		d.blamed = append(d.blamed, b)
		unresolved = slices.DeleteFunc(unresolved, func(l link) bool { return l.touches(b) })
	}
	return d
}

// culprit picks the broker to blame among the ends of the links for which nobody is blamed yet. It prefers the broker
// with the most reported links, then the one that most brokers cannot reach, then the highest id. Unacknowledged links
// count too, so that the order of the acknowledgements does not matter.
func culprit(unresolved, reported []link) int32 {
	all, incoming := map[int32]int{}, map[int32]int{}
	for _, l := range reported {
		all[l.from]++
		all[l.to]++
		incoming[l.to]++
	}
	var ends []int32
	for _, l := range unresolved {
		ends = append(ends, l.from, l.to)
	}
	return slices.MaxFunc(ends, func(a, b int32) int {
		return cmp.Or(cmp.Compare(all[a], all[b]), cmp.Compare(incoming[a], incoming[b]), cmp.Compare(a, b))
	})
}

func (d *Diagnosis) registered(r Registration) bool {
	incarnation, ok := d.live[r.Broker]
	return ok && incarnation == r.Incarnation
}

// Empty reports whether no live broker has a report.
func (d *Diagnosis) Empty() bool { return len(d.reports) == 0 }

// Equal reports whether two diagnoses follow from the same znodes.
func (d *Diagnosis) Equal(o *Diagnosis) bool {
	return maps.Equal(d.live, o.live) && maps.EqualFunc(d.reports, o.reports, Report.Equal)
}

// Blamed reports whether a broker must give up its leaderships, because Diagnose blames it for broken links.
func (d *Diagnosis) Blamed(broker int32) bool { return slices.Contains(d.blamed, broker) }

// Cut reports whether a broker does not reach another, which has acknowledged that.
func (d *Diagnosis) Cut(from, to int32) bool { return slices.Contains(d.cut, link{from, to}) }

// Sick reports whether a broker is blamed, or has a fault in any data directory. It should not be the controller.
func (d *Diagnosis) Sick(broker int32) bool { return d.Blamed(broker) || d.Disk(broker) != "" }

// Disk returns the fault that a broker reports of a data directory.
func (d *Diagnosis) Disk(broker int32) DiskFault { return d.reports[broker].Disk }

// Full reports whether a broker reports that the disk with its replica of a partition is full.
func (d *Diagnosis) Full(broker int32, topic ID, partition int32) bool {
	return d.Disk(broker) == DiskFull && d.reports[broker].onFaultyDisk(topic, partition)
}

// Unfit reports whether a broker should lead no partition at all.
func (d *Diagnosis) Unfit(broker int32) bool {
	return d.Blamed(broker) || (d.Disk(broker) != "" && d.reports[broker].Partitions == nil)
}

// Leads reports whether a broker is able to lead a partition.
func (d *Diagnosis) Leads(broker int32, topic ID, partition int32) bool {
	return d.Empty() || (!d.Blamed(broker) && !d.reports[broker].onFaultyDisk(topic, partition))
}

// Follows reports whether a broker is able to copy a partition from a leader.
func (d *Diagnosis) Follows(broker, leader int32, topic ID, partition int32) bool {
	return d.Empty() || (!d.Cut(broker, leader) && !d.reports[broker].onFaultyDisk(topic, partition))
}

// Accusers returns the brokers that list a live broker as unreached, ascending.
func (d *Diagnosis) Accusers(broker int32) (accusers []int32) {
	for from, r := range d.reports {
		if slices.ContainsFunc(r.Unreached, func(to Registration) bool { return to.Broker == broker && d.registered(to) }) {
			accusers = append(accusers, from)
		}
	}
	slices.Sort(accusers)
	return accusers
}
