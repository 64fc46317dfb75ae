/* Members and disks: no committed entry is lost while the voters change.

   There are four disks. Disk 3 belongs to a fourth node, or it is the new, empty disk of node 2. Members name
   disks, so the two cases differ only without a guard of identity. Every disk may be silent for any time, which
   covers crashes, partitions and lost disks. An election is one step, and so is the transfer of a log. */

#include "common.h"

mtype = {
  vote_identity,       /* a vote counts only if the candidate's members name the voter's disk */
  ack_identity,        /* the same for an acknowledgement */
  candidate_identity,  /* a node is a candidate only if its members name its own disk */
  one_voter,           /* one voter changes at a time, */
  previous_change,     /* only after the previous change is committed, */
  own_term             /* and only after an entry of the leader's term is committed */
}

#define TERMS 3
#define LENGTH 4

/* Entries begin at index 1. Each has the set of voters in force; an ordinary write repeats it. */
typedef Log { byte size; byte term[LENGTH + 1]; byte voters[LENGTH + 1] }
Log logs[4], committed;
byte terms[4], leaders;
hidden byte k, set, no_entry_is_lost;

#define LAST(log, field) log.field[log.size]
#define TERM(i) LAST(logs[i], term)
#define VOTERS(i) LAST(logs[i], voters)
#define IS_CURRENT(i, j) (TERM(i) > TERM(j) || TERM(i) == TERM(j) && logs[i].size >= logs[j].size)

/* Without the guard, only the name of the node counts: disk 3 is taken for disk 2. */
#define COUNTED(disks, i, guard) ((disks) | (OFF(guard) && HAS(disks, 3) && !HAS(VOTERS(i), 3)) << 2)
#define OWN_VOTE(i) (COUNTED(ONLY(i), i, candidate_identity) & VOTERS(i))

/* A disk without members votes, too. */
#define REFUSES(j) (HAS(disks, j) && (terms[j] > terms[i] || !IS_CURRENT(i, j)))
#define WINS (HAS(disks, i) && OWN_VOTE(i) && !ANY(REFUSES) && \
  IS_MAJORITY(OWN_VOTE(i) | COUNTED(disks & ~ONLY(i), i, vote_identity), VOTERS(i)))

#define ACKNOWLEDGES(j) (terms[j] == terms[i] && TERM(j) == terms[i] && logs[j].size >= logs[i].size)
#define COMMITS (TERM(i) == terms[i] && IS_MAJORITY(COUNTED(THOSE(ACKNOWLEDGES), i, ack_identity), VOTERS(i)))

#define MAY_CHANGE (HAS(disks, i) && disks != VOTERS(i) && \
  (OFF(one_voter) || SIZE(disks ^ VOTERS(i)) == 1) && \
  (OFF(previous_change) || VOTERS(i) == LAST(committed, voters)) && \
  (OFF(own_term) || LAST(committed, term) == terms[i]))

inline append(i, new_voters) { set = new_voters; logs[i].size++; TERM(i) = terms[i]; VOTERS(i) = set }

inline copy(from, to) {
  for (k : 1 .. LENGTH) { to.term[k] = from.term[k]; to.voters[k] = from.voters[k] }
  to.size = from.size
}

inline check(i) {
  no_entry_is_lost = logs[i].size >= committed.size && logs[i].term[committed.size] == LAST(committed, term);
  assert(no_entry_is_lost)
}

/* The steps of disk i with a set of disks. */
proctype steps(byte i, disks) {
  do
  /* They elect it. It must have the entries that earlier terms have committed. */
  :: d_step { terms[i] < TERMS && WINS ->
       terms[i]++;
       if :: terms[i] >= LAST(committed, term) -> check(i) :: else fi;
       for (k : 0 .. 3) { terms[k] = (HAS(disks, k) -> terms[i] : terms[k]) }
       leaders = leaders & ~disks | ONLY(i);
       if :: logs[i].size < LENGTH -> append(i, VOTERS(i)) :: else fi }
  /* It makes them the voters. */
  :: d_step { HAS(leaders, i) && logs[i].size < LENGTH && MAY_CHANGE -> append(i, disks) }
  od
}

proctype replication(byte i, j) {
  do
  /* Disk i loses an election, or learns of a newer term. */
  :: d_step { i == j && terms[i] < TERMS -> terms[i]++; leaders = leaders & ~ONLY(i) }
  /* It sends its log to disk j. */
  :: d_step { i != j && HAS(leaders, i) && terms[j] <= terms[i] ->
       terms[j] = terms[i]; leaders = leaders & ~ONLY(j); copy(logs[i], logs[j]) }
  /* It commits its log. */
  :: d_step { i == j && HAS(leaders, i) && COMMITS && terms[i] >= LAST(committed, term) ->
       check(i); copy(logs[i], committed) }
  od
}

init {
  byte i, j;
  atomic {
    /* Only the founder has the first members: three or four voters. */
    if :: append(0, 7) :: append(0, 15) fi;
    copy(logs[0], committed);
    for (i : 0 .. 3) {
      for (j : 1 .. 15) { if :: HAS(j, i) -> run steps(i, j) :: else fi }
      for (j : 0 .. 3) { run replication(i, j) }
    }
  }
}
