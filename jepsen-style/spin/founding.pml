/* Founding: `init` makes one cluster, and never a second one in contact with a member of the first.

   The operator runs `init` at any nodes, at any time, also at the same time. One question and its response are one
   step. Each scenario begins with three running nodes:

     NEW        All are empty. Each has `peers` of its own, but they all include node 1. One cluster may be founded.
     SURVIVOR   Node 2 belongs to a cluster and dials the others. They have lost their disks, and their old `peers` do not
                name node 2. They may found a cluster only while it does not reach them, and must then refuse it. */

#include "common.h"

mtype = {
  member_objects,   /* a node objects if it belongs to a cluster, */
  contact_objects,  /* or has had contact with a member lately, */
  peers_object,     /* or names other nodes, */
  smaller_objects,  /* or runs an init itself and has the smaller name; */
  greater_cancels,  /* with the greater name, it cancels its own */
  last_check,       /* the founder checks itself again when it writes the members */
  binding           /* a node refuses all clusters but the first one that sent it a Raft message */
}

#define NEW 0
#define SURVIVOR 1

bit scenario;
byte peers[3];
byte cluster[3];    /* the id; 0 for an empty node */
byte unasked[3];    /* during an init: the nodes that have not agreed yet, and the node itself */
byte has_members, in_contact;
byte clusters;      /* their number */
byte warned;        /* for the check: the nodes whose init has met a node in contact with a member */
hidden byte one_cluster, not_beside_a_member, clusters_stay_apart;

#define OBJECTS(j) (!OFF(member_objects) && cluster[j] || !OFF(contact_objects) && HAS(in_contact, j))

/* Node i asks node j, or sends it a message. */
proctype pair(byte i, j) {
  do
  :: d_step { HAS(unasked[i], j) ->
       warned = warned | (cluster[j] || HAS(in_contact, j)) << i;
       if
       :: OBJECTS(j) || !OFF(peers_object) && peers[i] != peers[j] || !OFF(smaller_objects) && unasked[j] && j < i ->
            unasked[i] = 0
       :: else ->
            unasked[i] = unasked[i] & ~ONLY(j);
            unasked[j] = (!OFF(greater_cancels) && j > i -> 0 : unasked[j])
       fi }
  /* A member connects to an empty node. Raft messages follow only if it is a candidate or the leader. */
  :: d_step { HAS(has_members, i) && !cluster[j] -> in_contact = in_contact | ONLY(j) }
  :: d_step { HAS(has_members, i) && (!cluster[j] || OFF(binding)) ->
       clusters_stay_apart = !cluster[j] || cluster[j] == cluster[i];
       assert(clusters_stay_apart);
       cluster[j] = cluster[i] }
  od
}

proctype node(byte i) {
  do
  :: d_step { !unasked[i] && !cluster[i] && !OBJECTS(i) -> unasked[i] = peers[i]; warned = warned & ~ONLY(i) }
  /* The init times out, or the node restarts. */
  :: d_step { unasked[i] = 0 }
  /* Some seconds pass without a contact. */
  :: d_step { in_contact = in_contact & ~ONLY(i) }
  :: d_step { unasked[i] == ONLY(i) && (OFF(last_check) || !OBJECTS(i)) ->
       one_cluster = scenario == SURVIVOR || clusters == 0;
       not_beside_a_member = !HAS(warned | in_contact, i) && !cluster[i];
       assert(one_cluster);
       assert(not_beside_a_member);
       unasked[i] = 0; clusters++; cluster[i] = clusters; has_members = has_members | ONLY(i) }
  od
}

init {
  atomic {
    if
    :: scenario = NEW;
       if :: peers[0] = 3 :: peers[0] = 7 fi;
       if :: peers[1] = 2 :: peers[1] = 3 :: peers[1] = 6 :: peers[1] = 7 fi;
       if :: peers[2] = 6 :: peers[2] = 7 fi
    :: scenario = SURVIVOR;
       peers[0] = 3; peers[1] = 3;
       clusters = 1; cluster[2] = 1; has_members = ONLY(2)
    fi;
    run node(0); run node(1); run node(2);
    run pair(0, 1); run pair(0, 2); run pair(1, 0); run pair(1, 2); run pair(2, 0); run pair(2, 1)
  }
}
