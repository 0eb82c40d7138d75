package kafkadiff

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaFields is an answer by the paths of its fields, with the marks of kafkaStep in place of the broker's own names.
type kafkaFields map[string]string

// fields returns what a step was answered.
func (r *kafkaRun) fields(i int) kafkaFields {
	f := kafkaFields{}
	if r.failures[i] != "" {
		f["answer"] = r.failures[i]
	}
	if r.answers[i] != nil {
		r.flatten(f, "", "", reflect.ValueOf(r.answers[i]).Elem())
		if f["NodeID"] != "" && f["NodeID"] != "-1" && len(r.side.Addrs) > 1 {
			f["NodeID"] = "a broker" // that a group's partition happens to be led by
		}
	}
	return f
}

// dropOthers removes what belongs to other runs from lists of everything.
func (r *kafkaRun) dropOthers(req kmsg.Request, resp kmsg.Response) {
	other := func(name string) bool { return !strings.HasPrefix(name, r.prefix) }
	switch x := resp.(type) {
	case *kmsg.MetadataResponse:
		if len(req.(*kmsg.MetadataRequest).Topics) == 0 {
			x.Topics = slices.DeleteFunc(x.Topics, func(t kmsg.MetadataResponseTopic) bool { return other(*t.Topic) })
		}
	case *kmsg.DescribeTopicPartitionsResponse:
		if len(req.(*kmsg.DescribeTopicPartitionsRequest).Topics) == 0 {
			x.Topics = slices.DeleteFunc(x.Topics, func(t kmsg.DescribeTopicPartitionsResponseTopic) bool { return other(*t.Topic) })
		}
	case *kmsg.ElectLeadersResponse:
		if req.(*kmsg.ElectLeadersRequest).Topics == nil {
			x.Topics = slices.DeleteFunc(x.Topics, func(t kmsg.ElectLeadersResponseTopic) bool { return other(t.Topic) })
		}
	case *kmsg.ListGroupsResponse:
		x.Groups = slices.DeleteFunc(x.Groups, func(g kmsg.ListGroupsResponseGroup) bool { return other(g.Group) })
	case *kmsg.ListTransactionsResponse:
		x.TransactionStates = slices.DeleteFunc(x.TransactionStates, func(t kmsg.ListTransactionsResponseTransactionState) bool { return other(t.TransactionalID) })
	}
}

func (r *kafkaRun) flatten(f kafkaFields, path, field string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			f[path] = "null"
			return
		}
		r.flatten(f, path, field, v.Elem())
	case reflect.Struct:
		if t, ok := v.Interface().(kmsg.DescribeTransactionsResponseTransactionState); ok && t.ErrorCode != 0 && t.ProducerID == 0 {
			defer delete(f, path+".ProducerID") // not the producer that happens to have this id
		}
		for i := range v.NumField() {
			name := v.Type().Field(i).Name
			if name == "Version" || name == "UnknownTags" {
				continue
			}
			r.flatten(f, strings.TrimPrefix(path+"."+name, "."), name, v.Field(i))
		}
	case reflect.Slice:
		r.flattenSlice(f, path, field, v)
	default:
		f[path] = r.show(field, v)
	}
}

func (r *kafkaRun) flattenSlice(f kafkaFields, path, field string, v reflect.Value) {
	switch {
	case field == "RecordBatches":
		r.flattenBatches(f, path, v.Bytes())
	case v.Type().Elem().Kind() == reflect.Uint8:
		f[path] = fmt.Sprintf("%q", r.mask(string(v.Bytes())))
	case field == "SubscribedTopics": // a set
		f[path] = r.mask(fmt.Sprint(slices.Sorted(slices.Values(v.Interface().([]string)))))
	case v.Type().Elem().Kind() == reflect.Int32 && field != "Replicas": // likewise
		f[path] = fmt.Sprint(slices.Sorted(slices.Values(v.Interface().([]int32))))
	case v.Type().Elem().Kind() != reflect.Struct:
		f[path] = r.mask(fmt.Sprint(v.Interface()))
	default:
		for i := range v.Len() {
			at := path + "[" + r.key(v.Index(i)) + "]"
			_, split := v.Index(i).Interface().(kmsg.FetchResponseTopic) // a session may put other topics between its partitions
			for n := 2; f[at] != "" && !split; n++ {
				at = fmt.Sprintf("%s[%s, again %d]", path, r.key(v.Index(i)), n)
			}
			f[at] = "there"
			r.flatten(f, at, field, v.Index(i))
		}
	}
}

// key tells an element of a list from the others: their order means nothing.
func (r *kafkaRun) key(v reflect.Value) string {
	var key []string
	for _, name := range []string{"Topic", "TopicID", "Partition", "Group", "Key", "ResourceName", "Name", "MemberID", "ApiKey", "NodeID", "RelativeOffset", "TransactionalID", "ProducerID"} {
		x := v.FieldByName(name)
		if !x.IsValid() || x.Kind() == reflect.Pointer && x.IsNil() || x.IsZero() && name != "Partition" && name != "ProducerID" {
			continue
		}
		if key = append(key, r.show(name, reflect.Indirect(x))); name == "Topic" || name == "TransactionalID" {
			break
		}
	}
	return strings.Join(key, " ")
}

// show is a value without what must differ: ids, times, ports and the wording of messages.
func (r *kafkaRun) show(field string, v reflect.Value) string {
	switch {
	case field == "ErrorMessage":
		return "a message"
	case field == "Port" && v.Int() > 0:
		return "its port"
	case field == "SessionID" && v.Int() != 0:
		return "a session"
	case field == "HeartbeatIntervalMillis" && v.Int() > 0:
		return "an interval"
	case field == "ClusterID" && v.String() != "":
		return "its cluster"
	case field == "ControllerID" && v.Int() > 0:
		return "a broker"
	}
	switch x := v.Interface().(type) {
	case [16]byte:
		if x == [16]byte{} {
			return "no id"
		}
		if x == [16]byte{9, x[1]} {
			return fmt.Sprint("unknown id ", x[1])
		}
		return cmp.Or(r.ids[x], "another id")
	case string:
		return r.mask(x)
	case int64:
		if field == "LogAppendTime" && x >= kafkaTime && x < kafkaTime+1000 {
			return "a record's time"
		}
		if field == "ProducerID" && x >= 0 {
			return cmp.Or(r.pids[x], "another producer")
		}
		if x >= r.started-60_000 && x < r.started+3_600_000 {
			return "now"
		}
	}
	return fmt.Sprint(v.Interface())
}

func (r *kafkaRun) mask(text string) string {
	for id, name := range r.names { // first: an id may contain that of an instance
		text = strings.ReplaceAll(text, id, name)
	}
	if r.prefix != "" {
		text = strings.ReplaceAll(text, r.prefix, "§")
	}
	return text
}

// flattenBatches shows fetched records. The last batch may be cut short.
func (r *kafkaRun) flattenBatches(f kafkaFields, path string, b []byte) {
	for len(b) >= 61 {
		var batch kmsg.RecordBatch
		size := 12 + int(uint32(b[8])<<24|uint32(b[9])<<16|uint32(b[10])<<8|uint32(b[11]))
		if size > len(b) {
			break
		}
		if err := batch.ReadFrom(b[:size]); err != nil {
			f[path] = err.Error()
			return
		}
		if batch.ProducerID >= 0 || batch.Attributes&8 != 0 {
			batch.CRC = 0 // it covers the producer's id and the time of appending
		}
		r.flatten(f, path+"["+strconv.FormatInt(batch.FirstOffset, 10)+"]", "", reflect.ValueOf(batch))
		b = b[size:]
	}
	f[path+".rest"] = fmt.Sprintf("%d bytes", len(b))
}

// successful says whether an answer has no error in it.
func (f kafkaFields) successful() bool {
	for path, value := range f {
		if strings.HasSuffix(path, "ErrorCode") && value != "0" || path == "answer" {
			return false
		}
	}
	return true
}

// kafkaDifference is a field in which two brokers differ.
type kafkaDifference struct {
	step         int
	api          string
	version      int16
	path         string
	ours, theirs string
	steps        []kafkaStep // up to this one
	route        kafkaRoute  // of this step, on Apache's side
	answer       kafkaFields // our whole answer
	apache       kafkaFields // its whole answer
	aborts       int         // transactions that Apache has aborted for InitProducerId, in this step or before
}

var inBrackets = regexp.MustCompile(`\[[^\]]*\]`)

// field is the path without the names of elements.
func (d *kafkaDifference) field() string { return inBrackets.ReplaceAllString(d.path, "") }

func (d *kafkaDifference) kind() string {
	return fmt.Sprintf("%s %s: %s / %s", d.api, d.field(), inBrackets.ReplaceAllString(d.ours, ""), inBrackets.ReplaceAllString(d.theirs, ""))
}

func (d *kafkaDifference) String() string {
	return fmt.Sprintf("step %d, %s version %d differs in %s\n  ours:   %s\n  apache: %s", d.step, d.api, d.version, d.path, d.ours, d.theirs)
}

// parts says that the brokers have changed different things, so that what follows cannot be compared.
func (d *kafkaDifference) parts() bool {
	if d.path == "answer" || strings.HasSuffix(d.path, "ErrorCode") && (d.ours == "0" || d.theirs == "0" || d.theirs == "51") {
		return !slices.Contains([]string{
			"ApiVersions", "Metadata", "Fetch", "ListOffsets", "OffsetForLeaderEpoch", "OffsetFetch", "FindCoordinator", "Heartbeat",
			"DescribeGroups", "ListGroups", "DescribeConfigs", "DescribeCluster", "DescribeTopicPartitions", "DescribeProducers",
			"DescribeTransactions", "ListTransactions", "ConsumerGroupDescribe",
		}, d.api)
	}
	return false
}

// differences compares the answers to a step.
func (r *kafkaRun) differences(theirs *kafkaRun, i int) []kafkaDifference {
	x, y := r.fields(i), theirs.fields(i)
	if slices.Contains(theirs.aborted, i) && (x["ErrorCode"] == "90" || x["ErrorCode"] == "47") {
		y["ErrorCode"] = "51" // its first answer: ours has aborted nothing
	}
	aborts, _ := slices.BinarySearch(theirs.aborted, i+1)
	return kafkaDifference{steps: r.steps[:i+1], route: theirs.routes[i], answer: x, apache: y, aborts: aborts}.byField()
}

// byField compares the answers to the last of d's steps, and returns a copy of d for each field that differs.
func (d kafkaDifference) byField() []kafkaDifference {
	x, y := d.answer, d.apache
	d.step = len(d.steps) - 1
	req := d.steps[d.step].req
	d.api, d.version = kmsg.NameForKey(req.Key()), req.GetVersion()
	if x["answer"] != y["answer"] {
		x, y = kafkaFields{"answer": cmp.Or(x["answer"], "given")}, kafkaFields{"answer": cmp.Or(y["answer"], "given")}
	}
	paths := maps.Clone(x)
	maps.Copy(paths, y)
	var out []kafkaDifference
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		if x[path] == y[path] {
			continue
		}
		if slices.ContainsFunc(out, func(d kafkaDifference) bool { // an element that only one has
			return (d.ours == "" || d.theirs == "") && strings.HasPrefix(path, d.path+".")
		}) {
			continue
		}
		d.path, d.ours, d.theirs = path, x[path], y[path]
		out = append(out, d)
	}
	return out
}

// showKafka prints a request's fields that are not their defaults.
func showKafka(v reflect.Value) string {
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			return "null"
		}
		return showKafka(v.Elem())
	case reflect.Struct:
		var parts []string
		for i := range v.NumField() {
			name := v.Type().Field(i).Name
			if name == "Version" || name == "UnknownTags" || v.Field(i).IsZero() {
				continue
			}
			parts = append(parts, name+":"+showKafka(v.Field(i)))
		}
		return "{" + strings.Join(parts, " ") + "}"
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return showBatch(v.Bytes())
		}
		parts := make([]string, v.Len())
		for i := range parts {
			parts[i] = showKafka(v.Index(i))
		}
		return "[" + strings.Join(parts, " ") + "]"
	case reflect.String:
		return strconv.Quote(v.String())
	}
	return fmt.Sprint(v.Interface())
}

// showBatch prints a produced batch by its header, and other bytes as they are.
func showBatch(b []byte) string {
	var batch kmsg.RecordBatch
	if len(b) < 61 || batch.ReadFrom(b) != nil {
		return fmt.Sprintf("%q", b)
	}
	return showKafka(reflect.ValueOf(batch))
}

func showKafkaSteps(steps []kafkaStep) string {
	var out strings.Builder
	for i, st := range steps {
		if st.req == nil {
			fmt.Fprintf(&out, "%3d read what is still to come\n", i)
			continue
		}
		pipe := ""
		if st.pipe {
			pipe = " (answer read later)"
		}
		fmt.Fprintf(&out, "%3d slot %d%s: %s version %d %s\n", i, st.slot, pipe,
			kmsg.NameForKey(st.req.Key()), st.req.GetVersion(), showKafka(reflect.ValueOf(st.req).Elem()))
	}
	return out.String()
}
