package origin

import (
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
)

// Key is an access key that the origin knows.
type Key struct {
	sigv4.Credentials
	// Denied makes the key valid, but without any permission.
	Denied bool
	Rights Rights
	// Expires is the end of the key's session, if it has one.
	Expires time.Time

	clockOffset time.Duration
}

// AddKey adds or replaces a key.
func (o *Origin) AddKey(key Key) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.keys[key.ID] = key
}

// RemoveKey makes a key unknown.
func (o *Origin) RemoveKey(id string) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	delete(o.keys, id)
}

// ExpireKey ends a key's session.
func (o *Origin) ExpireKey(id string) {
	o.changeKey(id, func(key *Key) { key.Expires = time.Unix(0, 0) })
}

// AdvanceKeyClock advances the time by which one key's signatures and session are judged.
func (o *Origin) AdvanceKeyClock(id string, by time.Duration) {
	o.changeKey(id, func(key *Key) { key.clockOffset += by })
}

// AdvanceClock advances the time for all keys, and in the Date and Last-Modified headers.
func (o *Origin) AdvanceClock(by time.Duration) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.clockOffset += by
}

// Now returns the origin's time.
func (o *Origin) Now() time.Time {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	return time.Now().Add(o.clockOffset).UTC()
}

func (o *Origin) changeKey(id string, change func(*Key)) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if key, found := o.keys[id]; found {
		change(&key)
		o.keys[id] = key
	}
}

func (o *Origin) findKey(id string) (Key, bool) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	key, found := o.keys[id]
	return key, found
}
