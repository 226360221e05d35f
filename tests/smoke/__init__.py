"""One small cluster for each routing mode: the main job from end to end, in seconds."""
