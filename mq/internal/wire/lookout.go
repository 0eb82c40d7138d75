package wire

// LookoutMillis is how often our client asks a single broker for more. A cluster that grows from one node counts on it.
const LookoutMillis = 1000
