"""Sans-IO membership: SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar, Phillips, Currey 2018).

Callers supply the time and the random generator.
"""
