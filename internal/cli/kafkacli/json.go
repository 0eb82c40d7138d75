package kafkacli

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq"
)

// With --json a command that lists prints one array of the rows below instead of its text. An unknown number is null.

var jsonFlag = flag{"json", "", "print the list as one JSON array; any failure then has the exit status 1"}

// runForJSON runs the tool with its text discarded, and prints the rows that the tool has emitted.
func (c *call) runForJSON() error {
	c.outputRelease = kafka4 // whichever Kafka release the text would imitate, the rows stay the same
	c.muted = true
	if err := c.tool.run(c); err != nil {
		return err
	}
	text, err := json.MarshalIndent(append([]json.RawMessage{}, c.jsonRows...), "", "  ")
	fmt.Fprintf(c.screen, "%s\n", escape.Lines(string(text)))
	return err
}

// addJSONRow adds a row to the output of --json.
func addJSONRow[Row any](c *call, row Row) {
	if c.hasFlag("json") {
		c.jsonRows = append(c.jsonRows, jsonOf(row))
	}
}

// orNull returns nil for a negative n, which is unknown.
func orNull[N int32 | int64](n N) *N {
	if n < 0 {
		return nil
	}
	return &n
}

// orEmpty returns a list that is not encoded as null.
func orEmpty[T any](list []T) []T { return append([]T{}, list...) }

type partitionName struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
}

func partitionNames(partitions []mq.TopicPartition) []partitionName {
	names := []partitionName{}
	for topic, numbers := range byTopic(partitions) {
		for _, n := range numbers {
			names = append(names, partitionName{topic, n})
		}
	}
	return names
}

type topicRow struct {
	Topic      string            `json:"topic"`
	Internal   bool              `json:"internal"`
	ID         string            `json:"id,omitzero"`
	Configs    map[string]string `json:"configs,omitzero"`
	Partitions []partitionRow    `json:"partitions,omitzero"`
}

type partitionRow struct {
	Partition int32   `json:"partition"`
	Leader    *int32  `json:"leader"`
	Replicas  []int32 `json:"replicas"`
	ISR       []int32 `json:"isr"`
}

type offsetRow struct {
	partitionName
	Offset *int64 `json:"offset"`
}

type moveRow struct {
	partitionName
	Replicas []int32 `json:"replicas"`
	Adding   []int32 `json:"adding"`
	Removing []int32 `json:"removing"`
}

type replicaRow struct {
	Broker int32  `json:"broker"`
	Dir    string `json:"dir"`
	partitionName
	Bytes  int64 `json:"bytes"`
	Lag    int64 `json:"lag"`
	Future bool  `json:"future"`
}

type groupRow struct {
	Group       string `json:"group"`
	State       string `json:"state"`
	Type        string `json:"type,omitzero"`
	Coordinator *int32 `json:"coordinator,omitzero"`
	Members     *int   `json:"members,omitzero"`
}

type lagRow struct {
	Group string `json:"group"`
	partitionName
	Offset *int64 `json:"offset"`
	Lag    *int64 `json:"lag"`
	Member string `json:"member,omitzero"`
}

type memberRow struct {
	Group      string          `json:"group"`
	Member     string          `json:"member"`
	Host       string          `json:"host"`
	ClientID   string          `json:"clientId"`
	Partitions []partitionName `json:"partitions"`
}

// configRow is one setting, quota or password mechanism. The name of a default entity is empty.
type configRow struct {
	Entity map[string]string `json:"entity"` // names by entity type
	Key    string            `json:"key"`
	Value  *string           `json:"value"` // null if it is sensitive or has none
}

type aclRow struct {
	Resource   mq.ACLResource   `json:"resource"`
	Name       string           `json:"name"`
	Pattern    mq.ACLPattern    `json:"pattern"`
	Principal  string           `json:"principal"`
	Host       string           `json:"host"`
	Operation  mq.ACLOperation  `json:"operation"`
	Permission mq.ACLPermission `json:"permission"`
}

// jsonObject is a JSON object with ordered members. Its elements alternate between names and values.
type jsonObject []any

func (o jsonObject) MarshalJSON() ([]byte, error) {
	var members [][]byte
	for i := 0; i < len(o); i += 2 {
		members = append(members, append(append(jsonOf(o[i]), ':'), jsonOf(o[i+1])...))
	}
	return []byte("{" + string(bytes.Join(members, []byte(","))) + "}"), nil
}

func (o jsonObject) get(name string) any {
	for i := 0; i < len(o); i += 2 {
		if o[i] == name {
			return o[i+1]
		}
	}
	return nil
}

// jsonOf encodes v, which consists only of strings, integers and containers of them, so encoding cannot fail.
func jsonOf(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(v)
	return bytes.TrimSpace(b.Bytes())
}
