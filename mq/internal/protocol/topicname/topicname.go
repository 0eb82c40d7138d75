// Package topicname says which names of topics are valid, and which belong to the cluster itself.
package topicname

// The topics that hold the state of groups, of transactions and of share groups, and the delayed messages.
const (
	Offsets      = "__consumer_offsets"
	Transactions = "__transaction_state"
	ShareState   = "__share_group_state"
	Delayed      = "__delayed_messages"
)

// Internal reports whether the cluster owns a topic. Such a topic holds state that brokers read back.
func Internal(name string) bool {
	return name == Offsets || name == Transactions || name == ShareState || name == Delayed
}

// bytesMax is the longest name of a topic, in bytes.
const bytesMax = 249

// Check returns why a topic name is invalid, or "".
func Check(name string) string {
	switch {
	case name == "":
		return "the topic name is empty"
	case name == "." || name == "..":
		return "the topic name cannot be . or .."
	case len(name) > bytesMax:
		return "the topic name is longer than 249 characters"
	}
	for i := range len(name) {
		ch := name[i]
		letter := ('a' <= ch && ch <= 'z') || ('A' <= ch && ch <= 'Z')
		digit := '0' <= ch && ch <= '9'
		punctuation := ch == '.' || ch == '_' || ch == '-'
		if !letter && !digit && !punctuation {
			return "the topic name has a character other than letters, digits, '.', '_' and '-'"
		}
	}
	return ""
}
