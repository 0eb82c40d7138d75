package console

import (
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
)

// This file has the HTTP handlers with which a viewer creates a topic, changes a setting, or resets a group's offsets.
// Numbers arrive as the text of form fields.
//
// Each handler starts with beginWrite, which decodes the request's body, and fails if the console is read-only.

// blankField stands for an empty form field. It differs from any input, since parseNumber refuses negative numbers.
const blankField = -1

// parseCount reads a field that is blank, for which it returns 0, or a positive number of 31 bits.
func parseCount(field, text string) (int, error) {
	n, err := parseNumber(field, text, blankField)
	if err != nil || n == 0 || n > math.MaxInt32 {
		return 0, badRequest("the %s %.40q is not a whole number from 1 to 2^31-1", field, text)
	}
	if n == blankField {
		return 0, nil
	}
	return int(n), nil
}

// checkNewName refuses the names of topics and queues that the brokers would accept, but that a viewer cannot mean.
func checkNewName(name string) error {
	if strings.HasPrefix(name, "__") {
		return badRequest("%.100q begins with __, and such names belong to the brokers", name)
	}
	if name != strings.TrimSpace(name) {
		return badRequest("%.100q begins or ends with a blank", name)
	}
	return nil
}

func (be *backend) serveCreate(w http.ResponseWriter, r *http.Request) error {
	var in struct {
		Name, Partitions, Replicas string
		Settings                   [][2]string
	}

	client, err := be.beginWrite(w, r, &in)
	if err != nil {
		return err
	}

	partitions, badPartitions := parseCount("number of partitions", in.Partitions)
	replicas, badReplicas := parseCount("number of replicas", in.Replicas)
	if err := errors.Join(badPartitions, badReplicas); err != nil {
		return err
	}

	spec := mq.TopicSpec{Name: in.Name, Partitions: partitions, Replicas: replicas, Configs: map[string]string{}}
	for _, pair := range in.Settings {
		if _, again := spec.Configs[pair[0]]; again {
			return badRequest("the setting %.100q is given twice", pair[0])
		}
		spec.Configs[pair[0]] = pair[1]
	}

	if err := checkNewName(in.Name); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	if err := client.CreateTopic(ctx, spec); err != nil {
		return err
	}
	replyJSON(w, struct{}{})
	return nil
}

// settingRequest is a request to change one setting of a topic or of a group.
type settingRequest struct {
	Topic, Group, Name string
	Value              *string // nil: back to the default
	Preview            bool    // only say what would change
}

// settingPreview has the values for the page's question.
type settingPreview struct {
	Current  string  `json:"current"`
	Fallback *string `json:"fallback,omitempty"` // the default, if the request asks for it and the brokers tell it
}

func (be *backend) serveSetting(w http.ResponseWriter, r *http.Request) error {
	var in settingRequest
	client, err := be.beginWrite(w, r, &in)
	if err != nil {
		return err
	}
	if in.Name == "" || (in.Topic == "") == (in.Group == "") {
		return badRequest("a setting needs its name, and either a topic or a group")
	}

	ctx, cancel := context.WithTimeout(r.Context(), writeTimeout)
	defer cancel()
	if in.Preview {
		preview, err := in.preview(ctx, client)
		if err != nil {
			return err
		}
		replyJSON(w, preview)
		return nil
	}

	change := mq.ConfigChange{Name: in.Name, Delete: in.Value == nil}
	if in.Value != nil {
		change.Value = *in.Value
	}
	if in.Group != "" {
		err = be.alterGroup(ctx, client, in.Group, change)
	} else {
		err = alterTopic(ctx, client, in.Topic, change)
	}
	if err != nil {
		return err
	}
	be.settingChanges.Add(1) // makes the console read its cached settings again
	replyJSON(w, struct{}{})
	return nil
}

func (in *settingRequest) preview(ctx context.Context, client *mq.Client) (out settingPreview, err error) {
	var entries []mq.ConfigEntry
	if in.Group != "" {
		entries, err = client.DescribeGroupConfigs(ctx, parseDisplayName(in.Group))
	} else {
		entries, err = client.DescribeTopicConfigs(ctx, in.Topic)
	}
	if err != nil {
		return out, err
	}

	out.Current = valueOf(entries, in.Name)
	if in.Value == nil {
		out.Fallback = in.defaultValue(ctx, client)
	}
	return out, nil
}

// defaultValue returns nil if the brokers do not tell the setting's default, as when ACLs forbid the request.
func (in *settingRequest) defaultValue(ctx context.Context, client *mq.Client) *string {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	var defaults []mq.ConfigEntry
	name := in.Name
	if in.Group != "" {
		defaults, _ = client.DescribeGroupConfigs(ctx, "__defaults") // a group that does not exist has no overrides
	} else if key := configkeys.FindTopic(name); key != nil {
		cluster, err := client.Cluster(ctx)
		if err != nil || len(cluster.Brokers) == 0 {
			return nil
		}
		name = key.Name
		defaults, _ = client.DescribeBrokerConfigs(ctx, cluster.Brokers[0].ID)
	}

	for _, e := range defaults {
		if e.Name == name && !e.IsNull {
			return &e.Value
		}
	}
	return nil
}

func (be *backend) alterGroup(ctx context.Context, client *mq.Client, name string, change mq.ConfigChange) error {
	g, err := be.findGroup(ctx, name)
	if err != nil {
		return err
	}
	return client.AlterGroupConfigs(ctx, g.id, change)
}

func alterTopic(ctx context.Context, client *mq.Client, name string, change mq.ConfigChange) error {
	if _, err := writableTopic(ctx, client, name, allPartitions); err != nil {
		return err
	}
	return client.AlterTopicConfigs(ctx, name, change)
}

// writableTopic is describeTopic, but it refuses internal topics, which viewers may not change.
func writableTopic(ctx context.Context, client *mq.Client, name string, index int64) (*topic, error) {
	t, err := describeTopic(ctx, client, name, index)
	if err != nil {
		return nil, err
	}
	if t.Internal {
		return nil, badRequest("%s belongs to the brokers", t.Name)
	}
	return t, nil
}

// findGroup looks a group up in the sample, the console's latest snapshot of the cluster.
func (be *backend) findGroup(ctx context.Context, name string) (*group, error) {
	s, err := be.awaitSample(ctx)
	if err != nil {
		return nil, err
	}
	if s.groups[name] == nil && s.listGroupsErr != nil {
		return nil, statusError(http.StatusServiceUnavailable, "the group %q cannot be read now: %s", name, errorText(s.listGroupsErr))
	}
	if s.groups[name] == nil {
		return nil, statusError(http.StatusNotFound, "there is no group %q", name)
	}
	return s.groups[name], nil
}

// resetRequest is a request to change a group's offsets in a topic.
type resetRequest struct {
	Group, Topic string
	Partition    string // blank: all
	To           string // earliest, latest, time or offset
	At           string // the time in milliseconds, or the offset
	Preview      bool   // only say what would change
	// Confirmed is the preview that the viewer has accepted. It counts, and not where the partitions end by now.
	Confirmed *resetMoves
}

// resetMoves is the response to a resetRequest.
type resetMoves struct {
	Moves []move `json:"moves"`
	// Members counts those of a consumer group. A reset removes them only if its preview has shown some.
	Members int `json:"members,omitempty"`
}

// move is what a reset does in one partition.
type move struct {
	Partition int32     `json:"partition"`
	From      jsonInt64 `json:"from"`
	To        jsonInt64 `json:"to"`
	End       jsonInt64 `json:"end"`
}

func (be *backend) serveReset(w http.ResponseWriter, r *http.Request) error {
	var in resetRequest
	client, err := be.beginWrite(w, r, &in)
	if err != nil {
		return err
	}

	// The reset outlives the HTTP request. If a viewer's leaving cancelled it, only some partitions would move.
	ctx, cancel := context.WithTimeout(be.ctx, writeTimeout)
	defer cancel()
	g, err := be.findGroup(ctx, in.Group)
	if err != nil {
		return err
	}

	moves, err := in.moves(ctx, client, g)
	if err != nil {
		return err
	}
	if in.Confirmed != nil {
		if moves, err = in.Confirmed.within(moves); err != nil {
			return err
		}
	}

	out := resetMoves{Moves: moves}
	if !g.isShareGroup() {
		out.Members = g.Members
	}
	switch {
	case in.Preview:
		replyJSON(w, out)
		return nil
	case in.Confirmed != nil && in.Confirmed.Members > 0 && !g.isShareGroup():
		err = be.resetRunning(client, g, in.Topic, moves)
	default:
		err = be.resetStopped(ctx, client, g, in.Topic, moves)
	}
	if err != nil {
		return err
	}
	replyJSON(w, out)
	return nil
}

// runningResetTimeout covers the pause of a group with the usual session timeouts. A longer pause goes on by itself.
const runningResetTimeout = writeTimeout + time.Minute

// resetRunning applies moves to a consumer group that may have members, and returns after the group's pause.
func (be *backend) resetRunning(client *mq.Client, g *group, topic string, moves []move) error {
	ctx, cancel := context.WithTimeout(be.ctx, runningResetTimeout)
	defer cancel()
	offsets := map[int32]int64{}
	for _, m := range moves {
		offsets[m.Partition] = int64(m.To)
	}

	err := client.ResetGroup(ctx, g.id, topic, mq.AtOffsets(offsets))
	if errors.Is(err, mq.ErrNonEmptyGroup) || errors.Is(err, mq.ErrOffsetOutOfRange) {
		return statusError(http.StatusConflict, "%v", err)
	}
	return err
}

// within returns the confirmed moves, unless one leads out of its partition, as after a topic was created again.
func (confirmed *resetMoves) within(present []move) ([]move, error) {
	ends := map[int32]jsonInt64{}
	for _, m := range present {
		ends[m.Partition] = m.End
	}
	for _, m := range confirmed.Moves {
		if end, exists := ends[m.Partition]; !exists || m.To < 0 || m.To > end {
			return nil, statusError(http.StatusConflict, "partition %d has no offset %d now: reset the group again", m.Partition, m.To)
		}
	}
	return confirmed.Moves, nil
}

// resetStopped applies moves to a group without members.
func (be *backend) resetStopped(ctx context.Context, client *mq.Client, g *group, topic string, moves []move) (err error) {
	commits := map[mq.TopicPartition]mq.CommittedOffset{}
	states := map[mq.TopicPartition]mq.ShareState{}
	for _, m := range moves {
		tp := mq.TopicPartition{Topic: topic, Partition: m.Partition}
		commits[tp] = mq.CommittedOffset{Offset: int64(m.To), LeaderEpoch: -1}
		states[tp] = mq.ShareState{Start: int64(m.To)}
	}

	if g.isShareGroup() {
		_, err = client.SetShareStates(ctx, g.id, states)
	} else {
		err = client.CommitOffsets(ctx, g.id, commits)
	}

	if errors.Is(err, mq.ErrNonEmptyGroup) {
		return statusError(http.StatusConflict, "the group has members: stop them first")
	}
	if !errors.Is(err, mq.ErrUnknownMemberID) {
		return err
	}

	info, err := client.DescribeGroup(ctx, g.id)
	if err != nil {
		return err
	}
	if len(info.Members) > 0 {
		return statusError(http.StatusConflict, "the group has members now: reset the group again")
	}
	return be.resetRunning(client, g, topic, moves) // the group pauses after an earlier reset
}

// moves returns what the reset will do to the group.
func (in *resetRequest) moves(ctx context.Context, client *mq.Client, g *group) ([]move, error) {
	if !slices.Contains([]string{"earliest", "latest", "time", "offset"}, in.To) {
		return nil, badRequest("a group can be reset to earliest, latest, a time or an offset, not to %.40q", in.To)
	}
	index, badIndex := parseNumber("partition", in.Partition, allPartitions)
	at, badAt := parseNumber(in.To, in.At, blankField)
	if err := errors.Join(badIndex, badAt); err != nil {
		return nil, err
	}
	hasAt := at != blankField
	needsAt := in.To == "time" || in.To == "offset"
	if hasAt != needsAt {
		return nil, badRequest("a reset to a time or an offset needs that value, and other resets take no value")
	}

	t, err := describeTopic(ctx, client, in.Topic, index)
	if err != nil {
		return nil, err
	}

	since := int64(mq.OffsetEarliest)
	if in.To == "time" {
		since = at
	}

	// This sets each partition's End, and as its Start the first offset at or after since.
	readOffsetRanges(ctx, client, t.partitionList, since)
	var moves []move
	for _, p := range t.partitionList {
		m := move{Partition: p.Partition, From: unknown, End: p.End}
		if current := g.positions[p.topicPartition()]; current != nil {
			m.From = current.Offset
		}
		switch {
		case !p.hasFreshOffsets():
			return nil, errNoLeader(p)
		case in.To == "latest":
			m.To = p.End
		case in.To == "offset" && (jsonInt64(at) < p.Start || jsonInt64(at) > p.End):
			return nil, badRequest("partition %d has the offsets %d to %d, not %d", p.Partition, p.Start, p.End, at)
		case in.To == "offset":
			m.To = jsonInt64(at)
		case in.To == "earliest", in.To == "time":
			m.To = p.Start
		}
		moves = append(moves, m)
	}
	return moves, nil
}
